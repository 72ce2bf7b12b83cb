using System;
using System.Collections.Generic;
using System.Globalization;
using System.Text;

namespace ConnServer
{
    /// <summary>Decodes the compact state updates of one connection into <c>room.shared</c> messages.</summary>
    /// <remarks>
    /// An update is the MessagePack list <c>[#, room, time, set, gone, names, ack]</c>; see "Compact state updates"
    /// in <c>docs/reference/protocol.md</c>.
    /// </remarks>
    internal sealed class CompactReader
    {
        const double TimeWrapMs = 4294967296;
        /// <summary>Larger powers of ten are not exact in a <c>double</c>.</summary>
        const int MaxExactPower = 22;

        readonly Func<string, double> lastTimeOf;
        /// <summary>Room number → the names that the numbers in its updates stand for.</summary>
        readonly Dictionary<long, Dictionary<long, string>> tables = new Dictionary<long, Dictionary<long, string>>();
        readonly Dictionary<string, long> roomNumbers = new Dictionary<string, long>();
        /// <summary>Those of the last message, to be reused by the next.</summary>
        readonly List<Map> maps = new List<Map>();
        int mapsInUse;
        Dictionary<long, string> names;
        byte[] frame;
        int position;

        /// <param name="lastTimeOf">Returns a recent server time for the room with this name.</param>
        public CompactReader(Func<string, double> lastTimeOf)
        {
            this.lastTimeOf = lastTimeOf;
        }

        public static bool IsCompact(byte[] frame) => frame.Length > 0 && frame[0] >> 4 == 9;

        /// <returns>A message whose maps the next call overwrites.</returns>
        /// <exception cref="FormatException">The frame is malformed.</exception>
        public Map Read(byte[] update)
        {
            frame = update;
            position = mapsInUse = 0;
            int remaining = ListLength();
            var message = NextMap();
            message["msg"] = "room.shared";
            long room = Integer(), timeMs = Integer();
            if (!IsMap())  // the list began with the message number
            {
                message["#"] = (double)room;
                room = timeMs;
                timeMs = Integer();
                remaining--;
            }
            remaining -= 2;

            // `names` follows the items that use it, so skip those and decode them afterwards.
            int setPosition = position;
            Skip(0);
            bool hasGone = --remaining > 0 && IsList();
            if (hasGone)
            {
                Skip(0);
                remaining--;
            }
            tables.TryGetValue(room, out names);
            if (remaining > 0 && IsMap())
            {
                DefineNames(room);
                remaining--;
            }
            if (remaining > 0)
                message["ack"] = (double)Integer();

            string roomName = Name(0);
            message["room"] = roomName;
            message["t"] = Unwrap(timeMs, lastTimeOf(roomName));
            position = setPosition;
            message["set"] = Value();
            if (hasGone)
                message["gone"] = Paths();
            return message;
        }

        Map NextMap()
        {
            if (mapsInUse == maps.Count)
                maps.Add(new Map());
            maps[mapsInUse].Clear();
            return maps[mapsInUse++];
        }

        static double Unwrap(long timeMs, double near) =>
            (timeMs + TimeWrapMs * Math.Round((near * 1000 - timeMs) / TimeWrapMs)) / 1000;

        void DefineNames(long room)
        {
            var defined = new Dictionary<long, string>();
            for (int count = MapLength(); count > 0; count--)
                defined[Integer()] = Text();
            if (defined.TryGetValue(0, out string roomName))
            {
                // The old number may since have been given to another room.
                if (roomNumbers.TryGetValue(roomName, out long old)
                    && tables.TryGetValue(old, out var oldNames) && oldNames[0] == roomName)
                    tables.Remove(old);
                roomNumbers[roomName] = room;
                names = tables[room] = defined;
                return;
            }
            foreach (var name in defined)
                (names ?? throw Malformed())[name.Key] = name.Value;
        }

        string Name(long number) =>
            names != null && names.TryGetValue(number, out string name) ? name : throw Malformed();

        List<object> Paths()
        {
            var paths = new List<object>();
            for (int count = ListLength(); count > 0; count--)
            {
                var path = new List<object>();
                for (int length = ListLength(); length > 0; length--)
                    path.Add(Name(Integer()));
                paths.Add(path);
            }
            return paths;
        }

        // --- MessagePack ---

        /// <summary>Reads a value whose depth <see cref="Skip"/> has checked.</summary>
        object Value()
        {
            if (IsMap())
            {
                var map = NextMap();
                for (int count = MapLength(); count > 0; count--)
                    map[Name(Integer())] = Value();
                return map;
            }
            if (IsList())
            {
                var list = new List<object>();
                for (int count = ListLength(); count > 0; count--)
                    list.Add(Value());
                return list;
            }
            if (IsText())
                return Text();
            byte type = Peek();
            if (IsBinary())
            {
                int length = Length(0, 0xc4, 1);
                return Convert.ToBase64String(frame, Advance(length), length);
            }
            if (type >= 0xc0 && type <= 0xc3)
            {
                position++;
                return type == 0xc0 ? null : (object)(type == 0xc3);
            }
            return type == 0xca ? Shortest((float)Number()) : Number();
        }

        void Skip(int depth)
        {
            if (depth > Json.MaxDepth)
                throw Malformed();
            if (IsMap() || IsList())
            {
                for (long count = IsMap() ? 2L * MapLength() : ListLength(); count > 0; count--)
                    Skip(depth + 1);
            }
            else if (IsText() || IsBinary())
            {
                Advance(IsText() ? Length(0x1f, 0xd9, 1) : Length(0, 0xc4, 1));
            }
            else if (Peek() == 0xc0 || Peek() == 0xc2 || Peek() == 0xc3)
            {
                position++;
            }
            else
            {
                Number();
            }
        }

        bool IsMap() => Peek() >> 4 == 8 || Peek() == 0xde || Peek() == 0xdf;
        bool IsList() => Peek() >> 4 == 9 || Peek() == 0xdc || Peek() == 0xdd;
        bool IsText() => Peek() >> 5 == 5 || (Peek() >= 0xd9 && Peek() <= 0xdb);
        bool IsBinary() => Peek() >= 0xc4 && Peek() <= 0xc6;

        int MapLength() => IsMap() ? Length(0x0f, 0xde, 2) : throw Malformed();
        int ListLength() => IsList() ? Length(0x0f, 0xdc, 2) : throw Malformed();

        string Text()
        {
            int length = IsText() ? Length(0x1f, 0xd9, 1) : throw Malformed();
            return Encoding.UTF8.GetString(frame, Advance(length), length);
        }

        /// <summary>
        /// Reads a length that is either in the <paramref name="mask"/> bits of the type byte, or follows it. It
        /// has <paramref name="firstSize"/> bytes after <paramref name="firstType"/>, and twice as many after each
        /// following type.
        /// </summary>
        int Length(int mask, int firstType, int firstSize)
        {
            byte type = frame[Advance(1)];
            ulong length = type < 0xc0 ? (ulong)(type & mask) : BigEndian(firstSize << (type - firstType));
            return length <= (ulong)frame.Length ? (int)length : throw Malformed();
        }

        long Integer() => (long)Number();

        double Number()
        {
            byte type = frame[Advance(1)];
            if (type < 0x80 || type >= 0xe0)
                return (sbyte)type;
            if (type >= 0xcc && type <= 0xcf)
                return BigEndian(1 << (type - 0xcc));
            if (type >= 0xd0 && type <= 0xd3)
            {
                int size = 1 << (type - 0xd0), unusedBits = 64 - 8 * size;
                return (long)BigEndian(size) << unusedBits >> unusedBits;
            }
            if (type != 0xca && type != 0xcb)
                throw Malformed();
            double number = type == 0xca
                ? BitConverter.Int32BitsToSingle((int)BigEndian(4))
                : BitConverter.Int64BitsToDouble((long)BigEndian(8));
            return double.IsNaN(number) || double.IsInfinity(number) ? throw Malformed() : number;
        }

        ulong BigEndian(int size)
        {
            ulong value = 0;
            for (int index = Advance(size); index < position; index++)
                value = value << 8 | frame[index];
            return value;
        }

        byte Peek() => position < frame.Length ? frame[position] : throw Malformed();

        /// <summary>Consumes this many bytes, and returns the position of the first.</summary>
        int Advance(int size)
        {
            if (size > frame.Length - position)
                throw Malformed();
            position += size;
            return position - size;
        }

        FormatException Malformed() => new FormatException("a malformed compact update, at byte " + position);

        // --- 32-bit floats ---

        /// <summary>The decimal number that a 32-bit float most likely came from, so that 0.1 stays 0.1.</summary>
        static double Shortest(float value)
        {
            if (value == 0)
                return 0;
            double sixDigits = Round(value, 6);
            return (float)sixDigits == value ? sixDigits : Round(value, 7);
        }

        static double Round(double value, int digits)
        {
            int decimals = digits - 1 - (int)Math.Floor(Math.Log10(Math.Abs(value)));
            if (decimals < 0 || decimals > MaxExactPower)
            {
                string text = value.ToString("E" + (digits - 1), CultureInfo.InvariantCulture);
                return double.Parse(text, CultureInfo.InvariantCulture);
            }
            double scale = 1;
            for (; decimals > 0; decimals--)
                scale *= 10;
            return Math.Round(value * scale, MidpointRounding.AwayFromZero) / scale;
        }
    }
}
