using System;
using System.Collections.Generic;
using System.Diagnostics;

namespace ConnServer
{
    /// <summary>
    /// What the cluster shares with this client: the state of a room, or of the user's own object.
    /// </summary>
    public abstract class Shares
    {
        /// <summary>The time in seconds for <see cref="Smooth"/>.</summary>
        internal static Func<double> Clock = () => Stopwatch.GetTimestamp() / (double)Stopwatch.Frequency;

        /// <summary>Calls the handlers for what has happened, when a message has been handled.</summary>
        internal readonly Queue<Action> Told;

        readonly Dictionary<string, Smoother> smoothers = new Dictionary<string, Smoother>();

        internal Shares(Queue<Action> told)
        {
            Told = told;
        }

        /// <summary>An entry has changed. After a reconnect it tells only what is different.</summary>
        public event Action<SharedChange> Changed;

        /// <summary>
        /// The shared fields by name, always current. Read from it each time, and do not change it.
        /// </summary>
        public Map Shared { get; } = new Map();

        /// <summary>
        /// When the newest positions and the like were sent, in Unix seconds of the cluster's clock; else 0.
        /// </summary>
        public double Time { get; private set; }

        /// <summary>Tells each entry of a field, now and when it changes.</summary>
        /// <returns>Ends this.</returns>
        public Action On(string field, Action<SharedChange> tell)
        {
            Action<SharedChange> handler = change =>
            {
                if (change.Field == field)
                    tell(change);
            };
            Changed += handler;
            foreach (var place in PlacesOf(field))
            {
                var change = new SharedChange(field, place.Key, Map.Copy(At(place)), null, 0);
                Told.Enqueue(() => tell(change));
            }
            return () => Changed -= handler;
        }

        /// <summary>
        /// The entries of a field as they are to be drawn now: numbers move evenly between the received values.
        /// </summary>
        /// <param name="angles">
        /// Names of numbers that are angles, with the size of a full turn: <c>new Map { ["heading"] = 360 }</c>.
        /// </param>
        public Map Smooth(string field, Map angles = null)
        {
            double now = Clock();
            if (!smoothers.TryGetValue(field, out var smoother))
            {
                smoother = smoothers[field] = new Smoother(field);
                foreach (var entry in Shared.GetMap(field))
                    smoother.Change(entry.Key, Map.Copy(entry.Value), 0, now);
            }
            if (angles != null)
            {
                foreach (var angle in (Map)Map.Copy(angles))
                    smoother.Angles[angle.Key] = angle.Value;
            }
            return smoother.At(now);
        }

        /// <summary>Applies a <c>room.shared</c> or <c>session.shared</c>, and tells what is different.</summary>
        internal void Change(Map message)
        {
            var gone = message.GetList("gone");
            var splices = message.GetList("splice");
            double sent = message.GetNumber("t");
            var before = new Dictionary<Place, object>();
            bool isWatched = smoothers.Count > 0 || Changed != null;
            if (isWatched)
                Remember(message, before);
            if (message.GetFlag("all"))
                Shared.Clear();
            foreach (object one in gone)
                Remove(Shared, (List<object>)one);
            Merge(Shared, message.GetMap("set"));
            foreach (object one in splices)
                Splice((List<object>)one);
            if (sent != 0)  // only changes of fast fields carry a time
                Told.Enqueue(() => Time = sent);
            foreach (var entry in before)
            {
                var place = entry.Key;
                object value = Map.Copy(At(place)), old = entry.Value;
                if (Map.IsSame(value, old))
                    continue;
                if (place.Key != null && smoothers.TryGetValue(place.Field, out var smoother))
                    smoother.Change(place.Key, value, sent, Clock());
                var change = new SharedChange(place.Field, place.Key, value, old, sent);
                Told.Enqueue(() => Changed?.Invoke(change));
            }
        }

        /// <summary>Copies the entries that a message can change.</summary>
        void Remember(Map message, Dictionary<Place, object> before)
        {
            var places = new List<Place>();
            foreach (var field in message.GetMap("set"))
            {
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
            foreach (object path in message.GetList("gone"))
                places.AddRange(PlacesOf((List<object>)path));
            foreach (object splice in message.GetList("splice"))
                places.AddRange(PlacesOf((List<object>)((List<object>)splice)[0]));
            foreach (var place in places)
                before[place] = Map.Copy(At(place));
        }

        /// <summary>The entries that a path can concern.</summary>
        IEnumerable<Place> PlacesOf(List<object> path) =>
            path.Count > 1
                ? new List<Place> { new Place((string)path[0], (string)path[1]) }
                : PlacesOf((string)path[0]);

        /// <summary>The entries of a field; the field itself if it is no map.</summary>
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

        static object Follow(object from, List<object> path, int length)
        {
            for (int index = 0; index < length; index++)
                from = (from as Map)?.Get((string)path[index]);
            return from;
        }

        static void Remove(Map from, List<object> path)
        {
            if (Follow(from, path, path.Count - 1) is Map holder)
                holder.Remove((string)path[path.Count - 1]);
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

        /// <summary>Sets new values in the maps that contain them.</summary>
        static void Merge(Map into, Map fresh)
        {
            foreach (var field in fresh)
            {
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
