using System;
using System.Collections.Generic;
using System.Globalization;
using System.Text;

namespace ConnServer
{
    /// <summary>Reads and writes JSON with the types that <see cref="Map"/> names.</summary>
    internal static class Json
    {
        public const int MaxDepth = 256;

        /// <summary>Writes a value that <see cref="Map.Copy"/> has returned.</summary>
        public static string Write(object value)
        {
            var text = new StringBuilder();
            Write(value, text);
            return text.ToString();
        }

        /// <exception cref="FormatException">The text is not a JSON object.</exception>
        public static Map Read(string text) => new Reader(text).Read();

        public static void Write(object value, StringBuilder to)
        {
            if (value is string text)
                Quote(text, to);
            else if (value is double number)
                Write(number, to);
            else if (value is Map map)
                Write(map, to);
            else if (value is List<object> list)
                Write(list, to);
            else
                to.Append(value == null ? "null" : (bool)value ? "true" : "false");
        }

        static void Write(double number, StringBuilder to)
        {
            if (Math.Floor(number) == number && Math.Abs(number) <= Map.LargestInteger)
                to.Append(number < 0 ? "-" : "").Append((long)Math.Abs(number));  // some cultures have another sign
            else
                to.Append(number.ToString("R", CultureInfo.InvariantCulture));
        }

        static void Write(Map map, StringBuilder to)
        {
            char before = '{';
            foreach (var field in map)
            {
                to.Append(before);
                Quote(field.Key, to);
                to.Append(':');
                Write(field.Value, to);
                before = ',';
            }
            to.Append(before == '{' ? "{}" : "}");
        }

        static void Write(List<object> list, StringBuilder to)
        {
            char before = '[';
            foreach (object item in list)
            {
                to.Append(before);
                Write(item, to);
                before = ',';
            }
            to.Append(before == '[' ? "[]" : "]");
        }

        static void Quote(string text, StringBuilder to)
        {
            to.Append('"');
            foreach (char letter in text)
            {
                if (letter == '"' || letter == '\\')
                    to.Append('\\').Append(letter);
                else if (letter < ' ' || char.IsSurrogate(letter))  // a lone surrogate is invalid in UTF-8
                    to.Append("\\u").Append(((int)letter).ToString("x4", CultureInfo.InvariantCulture));
                else
                    to.Append(letter);
            }
            to.Append('"');
        }

        struct Reader
        {
            const string Escapes = "\"\\/bfnrt";
            const string Escaped = "\"\\/\b\f\n\r\t";

            readonly string text;
            int at;
            int levels;

            public Reader(string text)
            {
                this.text = text;
                at = 0;
                levels = 0;
            }

            public Map Read()
            {
                var map = Value() as Map;
                if (map == null || Next() != '\0')
                    throw Wrong();
                return map;
            }

            FormatException Wrong() => new FormatException("invalid JSON object at character " + at);

            /// <summary>The next non-whitespace character; <c>\0</c> at the end.</summary>
            char Next()
            {
                while (at < text.Length && (text[at] == ' ' || text[at] == '\n' || text[at] == '\r' || text[at] == '\t'))
                    at++;
                return at < text.Length ? text[at] : '\0';
            }

            void Take(char wanted)
            {
                if (Next() != wanted)
                    throw Wrong();
                at++;
            }

            object Value()
            {
                switch (Next())
                {
                    case '"':
                        return Text();
                    case '{':
                        return Items(new Map(), null, '}');
                    case '[':
                        return Items(null, new List<object>(), ']');
                }
                int begin = at;
                while (at < text.Length && (char.IsLetterOrDigit(text[at]) || "+-.".IndexOf(text[at]) >= 0))
                    at++;
                string word = text.Substring(begin, at - begin);
                switch (word)
                {
                    case "null":
                        return null;
                    case "true":
                        return true;
                    case "false":
                        return false;
                }
                const NumberStyles styles = NumberStyles.AllowLeadingSign | NumberStyles.AllowDecimalPoint
                    | NumberStyles.AllowExponent;
                if (!double.TryParse(word, styles, CultureInfo.InvariantCulture, out double number)
                    || double.IsNaN(number) || double.IsInfinity(number))
                    throw Wrong();
                return number;
            }

            /// <summary>Reads into a map or a list.</summary>
            object Items(Map map, List<object> list, char end)
            {
                if (++levels > MaxDepth)
                    throw Wrong();
                at++;
                for (bool isFirst = true; Next() != end; isFirst = false)
                {
                    if (!isFirst)
                        Take(',');
                    if (map == null)
                    {
                        list.Add(Value());
                        continue;
                    }
                    string name = Text();
                    Take(':');
                    map[name] = Value();
                }
                at++;
                levels--;
                return (object)map ?? list;
            }

            string Text()
            {
                Take('"');
                StringBuilder read = null;
                int begin = at;
                while (true)
                {
                    int end = at < text.Length ? text.IndexOfAny(Stops, at) : -1;
                    if (end < 0)
                        throw Wrong();
                    at = end + 1;
                    if (text[end] == '"')
                    {
                        string rest = text.Substring(begin, end - begin);
                        return read == null ? rest : read.Append(rest).ToString();
                    }
                    read = (read ?? new StringBuilder()).Append(text, begin, end - begin);
                    read.Append(Escape());
                    begin = at;
                }
            }

            /// <summary>Reads what follows a backslash.</summary>
            char Escape()
            {
                char letter = at < text.Length ? text[at++] : '\0';
                int index = Escapes.IndexOf(letter);
                if (index >= 0)
                    return Escaped[index];
                if (letter != 'u' || at + 4 > text.Length || !ushort.TryParse(
                    text.Substring(at, 4), NumberStyles.AllowHexSpecifier, CultureInfo.InvariantCulture, out ushort code))
                    throw Wrong();
                at += 4;
                return (char)code;
            }
        }

        static readonly char[] Stops = { '"', '\\' };
    }
}
