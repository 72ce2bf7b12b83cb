using System;
using System.Collections.Generic;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>
    /// Arithmetic on the entries of a field; see "Mixing values" in <c>docs/reference/netcode.md</c>.
    /// </summary>
    internal sealed class Mixer
    {
        readonly string field;
        /// <summary>The name of an angle → the size of a full turn.</summary>
        readonly Dictionary<string, double> angles = new Dictionary<string, double>();
        /// <summary>The properties that have had a value other than a whole number.</summary>
        readonly HashSet<string> continuous = new HashSet<string>();
        /// <summary>The properties to interpolate; null if they are detected.</summary>
        string[] properties;
        bool hasWarned;

        public Mixer(string field)
        {
            this.field = field;
        }

        /// <summary>The distance of a step at full speed, after a step of <paramref name="distance"/>.</summary>
        public static double UsualDistance(double usual, double distance) =>
            distance == 0 ? usual : Math.Max(distance, usual + Forget * (distance - usual));

        public void Configure(string[] fields, Map turns)
        {
            properties = fields ?? properties;
            if (turns == null)
                return;
            foreach (var turn in turns)
                angles[turn.Key] = turn.Value is int whole ? whole : Map.Copy(turn.Value) as double? ?? 0;
        }

        /// <summary>Learns which properties of the field's entries are not always whole numbers.</summary>
        public void Observe(NetValue entry)
        {
            for (int index = 0; entry.IsMap && index < entry.Count; index++)
            {
                if (IsContinuous(entry.At(index)))
                    continuous.Add(entry.At(index).Key);
            }
        }

        /// <summary>Adds <c>weight * (to - from)</c> to each interpolated number of <paramref name="value"/>.</summary>
        public void Shift(NetValue value, NetValue from, NetValue to, double weight) =>
            Shift(value, from, to, weight, field, 0, value.IsMap);

        /// <summary>Moves <paramref name="value"/> this part of the way to <paramref name="to"/>.</summary>
        public void Mix(NetValue value, NetValue to, double part) => Shift(value, value, to, part);

        /// <summary>The sum of the differences of all interpolated numbers except angles.</summary>
        public double Distance(NetValue from, NetValue to) => Distance(from, to, field, 0, from.IsMap);

        /// <summary>How far an entry has moved: the distance of its coordinates, if it has any.</summary>
        public double Travel(NetValue from, NetValue to)
        {
            if (!from.IsMap || !HasPosition(from))
                return Distance(from, to);
            double sum = 0;
            for (int index = 0; index < from.Count; index++)
            {
                var item = from.At(index);
                if (IsCoordinate(item.Key) && IsInterpolated(from, item.Key))
                    sum += Distance(item, to.Find(item.Key, index), item.Key, TurnOf(field, 0), false);
            }
            return sum;
        }

        /// <summary>Warns once if an entry is a map of maps that would move as entries, but not as a whole.</summary>
        public void WarnIfNested(NetValue from, NetValue to, double snap)
        {
            double inner = 0;
            for (int index = 0; index < from.Count; index++)
            {
                var item = from.At(index);
                if (hasWarned || !from.IsMap || !item.IsMap)
                    return;
                if (!angles.ContainsKey(item.Key))
                    inner = Math.Max(inner, Travel(item, to.Find(item.Key, index) ?? item));
            }
            double whole = Travel(from, to);
            if (inner == 0 || inner > snap || (whole > 0 && whole <= snap))
                return;
            hasWarned = true;
            Log.Warn($"smooth cannot move the maps nested in the entries of {field}; "
                + "share a flat map with shared(..., seen_by=...), or name them in `fields`");
        }

        void Shift(NetValue value, NetValue from, NetValue to, double weight, string name, double turn, bool isEntry)
        {
            turn = TurnOf(name, turn);
            if (value.IsNumber)
            {
                double difference = Difference(from, to);
                value.Number = turn == 0
                    ? value.Number + difference * weight
                    : Wrap(value.Number + Wrap(difference, turn, 0.5) * weight, turn, 0);
            }
            for (int index = 0; index < value.Count; index++)
            {
                var item = value.At(index);
                var target = !isEntry || IsInterpolated(value, item.Key) ? to?.Find(item.Key, index) : null;
                Shift(item, from?.Find(item.Key, index), target, weight, item.Key, turn, false);
            }
        }

        double Distance(NetValue from, NetValue to, string name, double turn, bool isEntry)
        {
            turn = TurnOf(name, turn);
            double sum = turn == 0 ? Math.Abs(Difference(from, to)) : 0;
            for (int index = 0; to != null && index < from.Count; index++)
            {
                var item = from.At(index);
                if (!isEntry || IsInterpolated(from, item.Key))
                    sum += Distance(item, to.Find(item.Key, index), item.Key, turn, false);
            }
            return sum;
        }

        bool IsContinuous(NetValue value)
        {
            if (angles.ContainsKey(value.Key) || value.Number != Math.Floor(value.Number))
                return true;
            for (int index = 0; index < value.Count; index++)
            {
                if (IsContinuous(value.At(index)))
                    return true;
            }
            return false;
        }

        bool IsInterpolated(NetValue entry, string name)
        {
            if (angles.ContainsKey(name))
                return true;
            if (properties != null)
                return Array.IndexOf(properties, name) >= 0;
            return IsCoordinate(name) || continuous.Contains(name) || !HasPosition(entry);
        }

        static bool IsCoordinate(string name) => name == "x" || name == "y" || name == "z";

        static bool HasPosition(NetValue entry) => (entry.Get("x") ?? entry.Get("y") ?? entry.Get("z")) != null;

        double TurnOf(string name, double inherited) => angles.TryGetValue(name, out double turn) ? turn : inherited;

        static double Difference(NetValue from, NetValue to) =>
            from != null && to != null && from.IsNumber && to.IsNumber ? to.Number - from.Number : 0;

        /// <summary>
        /// The same direction, in a range of one turn that begins <paramref name="before"/> turns below 0.
        /// </summary>
        static double Wrap(double angle, double turn, double before) =>
            angle - turn * Math.Floor(angle / turn + before);
    }
}
