using System;
using System.Collections.Generic;
using System.Diagnostics;

namespace ConnServer
{
    /// <summary>State sync: the client's copy of the shared state of a room, the user or the game.</summary>
    public class Shares
    {
        /// <summary>The local time in seconds. Tests replace it.</summary>
        internal static Func<double> Clock = () => Stopwatch.GetTimestamp() / (double)Stopwatch.Frequency;

        /// <summary>Handler calls, deferred until the current message has been handled.</summary>
        internal readonly Queue<Action> Deferred;

        internal readonly Timeline Timeline = new Timeline();

        readonly Dictionary<string, SmoothedField> smoothed = new Dictionary<string, SmoothedField>();
        /// <summary>The field of each subscription with <see cref="On"/>.</summary>
        readonly List<string> watchedFields = new List<string>();
        /// <summary>The handlers of both <see cref="Changed"/> and <see cref="On"/>, in subscription order.</summary>
        Action<SharedChange> handlers;
        /// <summary>
        /// The handlers of <see cref="Changed"/> only. Without any, only watched fields are compared.
        /// </summary>
        Action<SharedChange> handlersOfAllFields;

        internal Shares(Queue<Action> deferred)
        {
            Deferred = deferred;
        }

        /// <summary>An entry has changed. After a reconnect, only the differences are reported.</summary>
        public event Action<SharedChange> Changed
        {
            add
            {
                handlers += value;
                handlersOfAllFields += value;
            }
            remove
            {
                handlers -= value;
                handlersOfAllFields -= value;
            }
        }

        /// <summary>
        /// The shared fields by name, kept up to date automatically. Do not modify it, or keep references to nested
        /// values.
        /// </summary>
        public Map Shared { get; } = new Map();

        /// <summary>The server's timestamp of the newest update, in Unix seconds; 0 before the first one.</summary>
        public double Time => Timeline.Time;

        /// <summary>Calls <paramref name="tell"/> for each entry of a field, immediately and on every change.</summary>
        /// <returns>An action that unsubscribes.</returns>
        public Action On(string field, Action<SharedChange> tell)
        {
            Action<SharedChange> handler = change =>
            {
                if (change.Field == field)
                    tell(change);
            };
            handlers += handler;
            watchedFields.Add(field);
            foreach (var place in PlacesOf(field))
            {
                var change = new SharedChange(field, place.Key, Snapshot(At(place)), null, 0);
                Deferred.Enqueue(() => tell(change));
            }
            return () =>
            {
                if (handler != null)
                    watchedFields.Remove(field);
                handlers -= handler;
                handler = null;
            };
        }

        /// <summary>The entries of a field, interpolated for the current frame, in a new map.</summary>
        /// <remarks>To draw without allocating, use <see cref="Interpolate"/>.</remarks>
        /// <param name="angles">
        /// Names of numbers that are angles, with the size of a full turn: <c>new Map { ["heading"] = 360 }</c>.
        /// </param>
        public Map Smooth(string field, Map angles = null)
        {
            var entries = new Map();
            foreach (var entry in Interpolate(field, null, angles).Sample())
                entries[entry.Key] = entry.ToObject();
            return entries;
        }

        /// <summary>
        /// A reusable view of a field's interpolated entries. A field has one, which keeps its options.
        /// </summary>
        /// <param name="fields">The properties of an entry to interpolate; by default they are detected.</param>
        /// <param name="angles">As for <see cref="Smooth"/>.</param>
        public SmoothedField Interpolate(string field, string[] fields = null, Map angles = null)
        {
            bool isNew = !smoothed.TryGetValue(field, out var view);
            if (isNew)
                view = smoothed[field] = new SmoothedField(field, Timeline);
            view.Mixer.Configure(fields, angles);
            if (isNew)
                view.Start(Shared.Get(field) as Map);
            return view;
        }

        /// <summary>
        /// Applies a <c>room.shared</c> or <c>session.shared</c> message, and notifies listeners of what changed.
        /// </summary>
        internal Timing Change(Map message, bool isVolatile = false)
        {
            double sent = message.GetNumber("t");
            bool replacesFields = message.ReadList("gone").Exists(path => ((List<object>)path).Count == 1);
            var timing = Timeline.Receive(sent, Clock(), message.GetFlag("all"), isVolatile, replacesFields);
            var before = handlers == null ? null : new Dictionary<Place, object>();
            if (before != null)
                Remember(message, before);
            if (message.GetFlag("all"))
                Shared.Clear();
            foreach (object path in message.ReadList("gone"))
                Remove(Shared, (List<object>)path, keepsOrder: sent == 0 && !isVolatile);
            if (message.Get("set") is Map values)
                Merge(Shared, values);
            foreach (object splice in message.ReadList("splice"))
                Splice((List<object>)splice);
            foreach (var view in smoothed)
                view.Value.Apply(message, Shared.Get(view.Key) as Map, timing);
            if (before != null)
                Report(before, sent);
            return timing;
        }

        void Report(Dictionary<Place, object> before, double sent)
        {
            foreach (var entry in before)
            {
                var place = entry.Key;
                if (Map.IsSame(At(place), entry.Value))
                    continue;
                var change = new SharedChange(place.Field, place.Key, Snapshot(At(place)), entry.Value, sent);
                Deferred.Enqueue(() => handlers?.Invoke(change));
            }
        }

        bool IsWatched(string field) => handlersOfAllFields != null || watchedFields.Contains(field);

        /// <summary>Copies the entries that a message can change.</summary>
        void Remember(Map message, Dictionary<Place, object> before)
        {
            var places = new List<Place>();
            foreach (var field in message.GetMap("set"))
            {
                if (!IsWatched(field.Key))
                    continue;
                if (!(field.Value is Map entries))
                {
                    places.Add(new Place(field.Key, null));
                    continue;
                }
                foreach (string key in entries.Keys)
                    places.Add(new Place(field.Key, key));
            }
            if (message.GetFlag("all"))
            {
                foreach (string field in Shared.Keys)
                    places.AddRange(PlacesOf(field));
            }
            foreach (object path in message.ReadList("gone"))
                places.AddRange(PlacesOf((List<object>)path));
            foreach (object splice in message.ReadList("splice"))
                places.AddRange(PlacesOf((List<object>)((List<object>)splice)[0]));
            foreach (var place in places)
            {
                if (IsWatched(place.Field) && !before.ContainsKey(place))
                    before[place] = Snapshot(At(place));
            }
        }

        /// <summary>The entries that a path may affect.</summary>
        IEnumerable<Place> PlacesOf(List<object> path) =>
            path.Count > 1
                ? new List<Place> { new Place((string)path[0], (string)path[1]) }
                : PlacesOf((string)path[0]);

        /// <summary>The entries of a field, or the field itself if it is not a map.</summary>
        List<Place> PlacesOf(string field)
        {
            var places = new List<Place>();
            object value = Shared.Get(field);
            if (value is Map entries)
            {
                foreach (string key in entries.Keys)
                    places.Add(new Place(field, key));
            }
            else if (Shared.ContainsKey(field))
            {
                places.Add(new Place(field, null));
            }
            return places;
        }

        object At(Place place)
        {
            object value = Shared.Get(place.Field);
            return place.Key == null ? value : (value as Map)?.Get(place.Key);
        }

        /// <summary>Copies maps and lists, but not the lists' items, which messages only ever replace.</summary>
        static object Snapshot(object value)
        {
            if (!(value is Map map))
                return value is List<object> list ? list.GetRange(0, list.Count) : value;
            var copy = new Map();
            foreach (var field in map)
                copy[field.Key] = Snapshot(field.Value);
            return copy;
        }

        static object Follow(object from, List<object> path, int length)
        {
            for (int index = 0; index < length; index++)
                from = (from as Map)?.Get((string)path[index]);
            return from;
        }

        static void Remove(Map from, List<object> path, bool keepsOrder)
        {
            if (Follow(from, path, path.Count - 1) is Map holder && holder.Remove((string)path[path.Count - 1]))
                holder.HasGaps |= keepsOrder;
        }

        void Splice(List<object> splice)
        {
            var path = (List<object>)splice[0];
            int at = (int)(double)splice[1], dropped = (int)(double)splice[2];
            if (!(Follow(Shared, path, path.Count) is List<object> list))
                return;
            list.RemoveRange(at, dropped);
            list.InsertRange(at, (List<object>)Map.Copy(splice[3]));
        }

        /// <summary>Deep-merges changed values into a map, in place.</summary>
        static void Merge(Map into, Map updated)
        {
            foreach (var field in updated)
            {
                if (into.HasGaps && !into.ContainsKey(field.Key))
                    into.CloseGaps();
                if (!(field.Value is Map values))
                {
                    into[field.Key] = Map.Copy(field.Value);
                    continue;
                }
                if (!(into.Get(field.Key) is Map old))
                    into[field.Key] = old = new Map();
                Merge(old, values);
            }
        }

        /// <summary>An entry of a field that is a map, or a whole field, without a key.</summary>
        sealed class Place
        {
            public readonly string Field;
            public readonly string Key;

            public Place(string field, string key)
            {
                Field = field;
                Key = key;
            }

            public override bool Equals(object other) =>
                other is Place place && place.Field == Field && place.Key == Key;

            public override int GetHashCode() => Field.GetHashCode() * 31 + (Key == null ? 0 : Key.GetHashCode());
        }
    }
}
