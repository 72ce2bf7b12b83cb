using System.Collections.Generic;

namespace ConnServer
{
    /// <summary>
    /// The entries of a shared field, interpolated between server updates without allocating. Get it from
    /// <see cref="Shares.Interpolate"/>.
    /// </summary>
    public sealed class SmoothedField
    {
        internal readonly Mixer Mixer;

        readonly string field;
        readonly Timeline timeline;
        readonly Cadence cadence = new Cadence();
        readonly Dictionary<string, Track> tracksByKey = new Dictionary<string, Track>();
        /// <summary>In the order in which the entries appeared.</summary>
        readonly List<Track> tracks = new List<Track>();
        readonly List<NetValue> drawn = new List<NetValue>();
        readonly Track.Pace pace = new Track.Pace();
        readonly NetValue received = new NetValue();

        internal SmoothedField(string field, Timeline timeline)
        {
            this.field = field;
            this.timeline = timeline;
            Mixer = new Mixer(field);
        }

        /// <summary>
        /// An entry that moves further than this in one update has teleported, and is not drawn along the way. If it
        /// is null, teleports are guessed from the entry's speed.
        /// </summary>
        public double? Snap
        {
            get => pace.Snap;
            set => pace.Snap = value;
        }

        /// <summary>
        /// The entries as they are to be drawn now. The next call overwrites the list and its values.
        /// </summary>
        public List<NetValue> Sample()
        {
            double now = Shares.Clock(), renderTime = timeline.Read(now) - cadence.Delay(now);
            drawn.Clear();
            foreach (var track in tracks)
            {
                track.Draw(renderTime, now);
                if (track.Drawn.Exists)
                    drawn.Add(track.Drawn);
            }
            return drawn;
        }

        /// <summary>One entry of the last <see cref="Sample"/>; null if it is not among them.</summary>
        public NetValue Get(string key) =>
            tracksByKey.TryGetValue(key, out var track) && track.Drawn.Exists ? track.Drawn : null;

        /// <summary>Begins with the entries that the field already has.</summary>
        internal void Start(Map entries) =>
            ChangeAll(entries, new Timing { RenderTime = timeline.Read(Shares.Clock()) });

        /// <summary>Takes note of a message that has been applied. <paramref name="entries"/> can be null.</summary>
        internal void Apply(Map message, Map entries, Timing timing)
        {
            timing = cadence.Adjust(timing);
            pace.Usual = Mixer.UsualDistance(pace.Usual, pace.Longest);
            pace.Longest = 0;
            Advance(timing);
            if (message.GetFlag("all") || entries == null)
            {
                ChangeAll(entries, timing);
                return;
            }
            if ((message.Get("set") as Map)?.Get(field) is Map changed)
            {
                foreach (var entry in changed)
                    Change(entry.Key, entries, timing);
            }
            foreach (object path in message.ReadList("gone"))
                ChangeAt((List<object>)path, entries, timing);
            foreach (object splice in message.ReadList("splice"))
                ChangeAt((List<object>)((List<object>)splice)[0], entries, timing);
        }

        /// <summary>Follows a jump of the timeline, and drops the tracks of entries that have disappeared.</summary>
        void Advance(Timing timing)
        {
            for (int index = tracks.Count - 1; index >= 0; index--)
            {
                if (timing.Jumped)
                    tracks[index].Restart(timing);
                if (!tracks[index].Prune(timing.RenderTime))
                    Drop(tracks[index]);
            }
        }

        void ChangeAt(List<object> path, Map entries, Timing timing)
        {
            if ((string)path[0] != field)
                return;
            if (path.Count > 1)
                Change((string)path[1], entries, timing);
            else
                ChangeAll(entries, timing);
        }

        void ChangeAll(Map entries, Timing timing)
        {
            for (int index = tracks.Count - 1; index >= 0; index--)
                Change(tracks[index].Drawn.Key, entries, timing);
            if (entries == null)
                return;
            foreach (var entry in entries)
                Change(entry.Key, entries, timing);
        }

        /// <summary>An entry may have changed, appeared or disappeared.</summary>
        void Change(string key, Map entries, Timing timing)
        {
            received.LoadEntry(entries?.Get(key));
            if (tracksByKey.TryGetValue(key, out var track) ? received.IsSame(track.Newest) : !received.Exists)
                return;
            Mixer.Observe(received);
            if (track != null && track.Newest.Exists && received.Exists)
                cadence.Changed(timing.Time);
            if (track == null)
                Add(new Track(key, Mixer, timing.IsExact ? timing.End : timing.RenderTime, received));
            else if (received.Exists)
                track.Add(received, timing, pace);
            else if (timing.IsExact)
                track.Remove(timing);
            else
                Drop(track);
        }

        void Add(Track track)
        {
            tracks.Add(tracksByKey[track.Drawn.Key] = track);
            if (drawn.Capacity < tracks.Count)  // so that the frame in which it appears does not allocate
                drawn.Capacity = tracks.Capacity;
        }

        void Drop(Track track)
        {
            tracksByKey.Remove(track.Drawn.Key);
            tracks.Remove(track);
        }
    }
}
