using System.Collections.Generic;

namespace ConnServer
{
    /// <summary>A message to all members of a room.</summary>
    public sealed class RoomMessage
    {
        public readonly string Sender;
        public readonly Map Fields;
        /// <summary>The room's sequence number, which skips events that were sent to other members.</summary>
        public readonly long Seq;

        internal RoomMessage(string sender, Map fields, long seq)
        {
            Sender = sender;
            Fields = fields;
            Seq = seq;
        }
    }

    /// <summary>An event sent to this user only, for example with <c>ctx.tell</c>.</summary>
    public sealed class DirectEvent
    {
        public readonly string Name;
        public readonly Map Fields;
        /// <summary>Counts from 1 in a session; 0 if the event has no number.</summary>
        public readonly long Number;

        internal DirectEvent(string name, Map fields, long number)
        {
            Name = name;
            Fields = fields;
            Number = number;
        }
    }

    /// <summary>Why the game's gate has turned the client away.</summary>
    public sealed class TurnedAway
    {
        /// <summary>A code chosen by the plugin, such as <c>maintenance</c> or <c>outdated</c>.</summary>
        public readonly string Code;
        public readonly string Reason;
        /// <summary>True if the client tries again by itself, and false if it has ended.</summary>
        public readonly bool Retries;

        internal TurnedAway(string code, string reason, bool retries)
        {
            Code = code;
            Reason = reason;
            Retries = retries;
        }
    }

    /// <summary>A range of numbered events or messages that was lost.</summary>
    public sealed class EventsLost
    {
        public readonly long First;
        public readonly long Last;
        /// <summary>
        /// <c>gone</c> (the client was disconnected for too long), <c>overflow</c> (the application had no handler) or
        /// <c>skipped</c> (a bug; please report it).
        /// </summary>
        public readonly string Cause;

        internal EventsLost(long first, long last, string cause)
        {
            First = first;
            Last = last;
            Cause = cause;
        }
    }

    /// <summary>An entry of a shared field has changed.</summary>
    public sealed class SharedChange
    {
        public readonly string Field;
        /// <summary>The key of the entry if the field is a map, else null.</summary>
        public readonly string Key;
        /// <summary>The new value; null if it was removed.</summary>
        public object Value => valueCopy ?? (valueCopy = Map.Copy(value));
        /// <summary>The value before; null if there was none.</summary>
        public object Old => oldCopy ?? (oldCopy = Map.Copy(old));
        /// <summary>For fast fields, the server's timestamp in Unix seconds; otherwise 0.</summary>
        public readonly double Time;

        /// <summary>Snapshots, whose lists share their items with the state. Handlers only get copies.</summary>
        readonly object value, old;
        object valueCopy, oldCopy;

        internal SharedChange(string field, string key, object value, object old, double time)
        {
            Field = field;
            Key = key;
            this.value = value;
            this.old = old;
            Time = time;
        }
    }

    /// <summary>An event that an entity of a world has emitted.</summary>
    public sealed class WorldEvent
    {
        public readonly string Name;
        /// <summary>The entity may not be in view.</summary>
        public readonly string EntityId;
        /// <summary>Where it was emitted, in tiles, like <see cref="Y"/>.</summary>
        public readonly double X;
        public readonly double Y;
        public readonly Map Fields;

        internal WorldEvent(List<object> items)
        {
            Name = (string)items[0];
            EntityId = (string)items[1];
            X = (double)items[2] / 100;
            Y = (double)items[3] / 100;
            Fields = (Map)items[4];
        }
    }

    /// <summary>Where an entity is that the player's avatar tracks.</summary>
    public sealed class TrackedEntity
    {
        public readonly string MapName;
        /// <summary>The name of the instance; empty for the shared copy of the map.</summary>
        public readonly string Instance;
        /// <summary>In tiles, like <see cref="Y"/>.</summary>
        public readonly double X;
        public readonly double Y;

        internal TrackedEntity(List<object> items)
        {
            MapName = (string)items[0];
            Instance = (string)items[1];
            X = (double)items[2] / 100;
            Y = (double)items[3] / 100;
        }
    }

    /// <summary>A square of tiles, whose top left tile is at <see cref="X"/> and <see cref="Y"/>.</summary>
    public sealed class TileArea
    {
        public readonly int X;
        public readonly int Y;
        /// <summary>The number of tiles per side. The square may extend beyond the map.</summary>
        public readonly int Size;

        internal TileArea(int x, int y, int size)
        {
            X = x;
            Y = y;
            Size = size;
        }
    }
}
