using System;
using System.Collections;
using System.Collections.Generic;
using System.Globalization;

namespace ConnServer
{
    /// <summary>The fields of a message, by name.</summary>
    /// <remarks>
    /// Received values are <c>Map</c>, <c>List&lt;object&gt;</c>, <c>string</c>, <c>double</c>, <c>bool</c> and
    /// <c>null</c>. In a message to be sent, all numbers, lists, arrays and dictionaries can be used:
    /// <c>new Map { ["x"] = 3, ["tags"] = new[] { "red" } }</c>.
    /// </remarks>
    public sealed class Map : Dictionary<string, object>
    {
        internal const double LargestInteger = 9007199254740991;
        static readonly List<object> NoItems = new List<object>();
        const int MaxOrderedEntries = 1000;

        /// <summary>Whether entries were removed, whose positions a dictionary gives to the next new keys.</summary>
        internal bool HasGaps;

        /// <summary>Makes new keys go to the end, as on the server, unless the map is too large to copy.</summary>
        internal void CloseGaps()
        {
            if (Count > MaxOrderedEntries)
                return;
            HasGaps = false;
            var entries = new List<KeyValuePair<string, object>>(this);
            Clear();
            foreach (var entry in entries)
                Add(entry.Key, entry.Value);
        }

        public Map()
        {
        }

        /// <summary>Creates a shallow copy.</summary>
        public Map(Map other) : base(other)
        {
        }

        /// <summary>The value of a field, or null if there is none.</summary>
        public object Get(string name) => TryGetValue(name, out object value) ? value : null;

        /// <summary>A field that is a number.</summary>
        public double GetNumber(string name, double otherwise = 0) => Get(name) is double value ? value : otherwise;

        /// <summary>A field that is an integer. A fraction is cut off.</summary>
        public long GetInteger(string name, long otherwise = 0) =>
            Get(name) is double value && Math.Abs(value) <= LargestInteger ? (long)value : otherwise;

        /// <summary>A string field; <c>""</c> if there is none.</summary>
        public string GetText(string name) => Get(name) as string ?? "";

        /// <summary>Whether a field is true.</summary>
        public bool GetFlag(string name) => Get(name) is bool value && value;

        /// <summary>A field that is a map; an empty one if there is none.</summary>
        public Map GetMap(string name) => Get(name) as Map ?? new Map();

        /// <summary>A field that is a list; an empty one if there is none.</summary>
        public List<object> GetList(string name) => Get(name) as List<object> ?? new List<object>();

        /// <summary>Like <see cref="GetList"/> without allocating. The result must not be changed.</summary>
        internal List<object> ReadList(string name) => Get(name) as List<object> ?? NoItems;

        /// <summary>Returns a copy with one field set.</summary>
        internal Map With(string name, object value) => new Map(this) { [name] = value };

        /// <summary>Returns a copy without these fields.</summary>
        internal Map Without(params string[] names)
        {
            var rest = new Map(this);
            foreach (string name in names)
                rest.Remove(name);
            return rest;
        }

        /// <summary>Returns the arguments of a call or input, unless the client's own fields would replace one.</summary>
        internal static Map Arguments(Map fields, string method, string room = null)
        {
            if (fields == null)
                return new Map();
            if (fields.ContainsKey("id") || !Equals(fields.Get("msg") ?? method, method))
                throw new ArgumentException("msg and id are set by the client; choose another field name");
            if (room != null && !Equals(fields.Get("room") ?? room, room))
                throw new ArgumentException("room is set by the client; choose another field name");
            return fields;
        }

        /// <summary>A copy of a value, with the types that received values have.</summary>
        /// <exception cref="ArgumentException">The value cannot be encoded as JSON.</exception>
        internal static object Copy(object value, int level = 0)
        {
            if (level > Json.MaxDepth)
                throw new ArgumentException("a value that contains itself cannot be sent");
            if (value == null || value is string || value is bool)
                return value;
            if (value is double number)
            {
                if (double.IsNaN(number) || double.IsInfinity(number))
                    throw new ArgumentException(number + " cannot be sent");
                return value;
            }
            if (value is float single)  // 0.1f is to be sent as 0.1
                return Copy(double.Parse(single.ToString("R", Invariant), Invariant));
            if (value is IDictionary<string, object> map)
            {
                var fields = new Map();
                foreach (var field in map)
                    fields[field.Key] = Copy(field.Value, level + 1);
                return fields;
            }
            if (value is IDictionary dictionary)
            {
                var entries = new Map();
                foreach (DictionaryEntry entry in dictionary)
                    entries.Add(KeyOf(entry.Key), Copy(entry.Value, level + 1));
                return entries;
            }
            if (value is IConvertible other && IsNumber(other.GetTypeCode()))
            {
                double converted = other.ToDouble(Invariant);
                if (Math.Abs(converted) > LargestInteger || (value is decimal exact && exact != (decimal)converted))
                    throw new ArgumentException(value + " loses precision in JSON; send it as a string");
                return converted;
            }
            if (value is IEnumerable items && !(value is Array array && array.Rank > 1))
            {
                var list = new List<object>();
                foreach (object item in items)
                    list.Add(Copy(item, level + 1));
                return list;
            }
            throw new ArgumentException(
                "a " + value.GetType().Name + " cannot be sent; use numbers, strings, lists and maps");
        }

        /// <summary>Whether two received values are equal.</summary>
        internal static bool IsSame(object one, object other)
        {
            if (one is Map map && other is Map otherMap)
            {
                if (map.Count != otherMap.Count)
                    return false;
                foreach (var field in map)
                {
                    if (!otherMap.TryGetValue(field.Key, out object value) || !IsSame(field.Value, value))
                        return false;
                }
                return true;
            }
            if (one is List<object> list && other is List<object> otherList)
            {
                if (list.Count != otherList.Count)
                    return false;
                for (int index = 0; index < list.Count; index++)
                {
                    if (list[index] != otherList[index] && !IsSame(list[index], otherList[index]))
                        return false;
                }
                return true;
            }
            return Equals(one, other);
        }

        static string KeyOf(object key)
        {
            if (key is string text)
                return text;
            if (key is IConvertible number && IsNumber(number.GetTypeCode()) && number.GetTypeCode() <= TypeCode.UInt64)
                return number.ToDecimal(Invariant).ToString(Invariant);
            throw new ArgumentException("a " + key.GetType().Name + " cannot be a key; use strings or integers");
        }

        static bool IsNumber(TypeCode type) => type >= TypeCode.SByte && type <= TypeCode.Decimal;

        static CultureInfo Invariant => CultureInfo.InvariantCulture;
    }
}
