using System;
using System.Collections.Generic;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>A square of a map's tiles. Its methods take the coordinates of a tile in the whole map.</summary>
    internal sealed class Chunk
    {
        /// <summary>The last local time at which it was near the avatar.</summary>
        public double NeededAt = Shares.Clock();

        /// <summary>A bit mask for each row, floor by floor.</summary>
        readonly uint[] solid;
        /// <summary>Layer by layer, and row by row.</summary>
        readonly uint[] tiles;

        public Chunk(List<object> masks, List<object> layers)
        {
            solid = new uint[masks.Count];
            for (int row = 0; row < masks.Count; row++)
                solid[row] = (uint)(double)masks[row];
            tiles = new uint[layers.Count * ChunkTiles * ChunkTiles];
            int filled = 0;
            foreach (List<object> runs in layers)
            {
                for (int index = 0; index < runs.Count; index += 2)
                {
                    for (int count = (int)(double)runs[index + 1]; count > 0; count--)
                        tiles[filled++] = (uint)(double)runs[index];
                }
            }
        }

        public void SetTile(int x, int y, List<object> masks, List<object> layers)
        {
            int column = x % ChunkTiles, row = y % ChunkTiles;
            for (int floor = 0, at = row; floor < masks.Count; floor++, at += ChunkTiles)
                solid[at] = solid[at] & ~(1u << column) | (uint)(double)masks[floor] << column;
            for (int layer = 0; layer < layers.Count; layer++)
            {
                var runs = (List<object>)layers[layer];
                tiles[(layer * ChunkTiles + row) * ChunkTiles + column] = (uint)(double)runs[0];
            }
        }

        public bool IsSolid(int floor, int x, int y)
        {
            int row = floor * ChunkTiles + y % ChunkTiles;
            return row < solid.Length && (solid[row] >> (x % ChunkTiles) & 1) == 1;
        }

        public uint Tile(int layer, int x, int y) =>
            tiles[(layer * ChunkTiles + y % ChunkTiles) * ChunkTiles + x % ChunkTiles];
    }

    /// <summary>
    /// Loads the chunks around the avatar, and keeps the most recently needed ones; see "Chunks" in
    /// <c>docs/reference/netcode.md</c>. An editable map has an instance of its own, which frames fill.
    /// </summary>
    internal sealed class Chunks
    {
        const int Size = ChunkTiles;

        readonly Client client;
        readonly string method;
        readonly Action<WorldMap, TileArea> loaded;
        readonly List<string> digests = new List<string>();
        readonly Dictionary<long, Chunk> cached = new Dictionary<long, Chunk>();
        readonly List<long> loading = new List<long>();
        double retryAt = double.NegativeInfinity;

        public Chunks(Client client, string worldName, Action<WorldMap, TileArea> loaded)
        {
            this.client = client;
            this.loaded = loaded;
            method = worldName + ".chunk";
        }

        /// <summary>The number that stands for a map's digest in keys.</summary>
        public int VersionOf(string digest)
        {
            if (!digests.Contains(digest))
                digests.Add(digest);
            return digests.IndexOf(digest);
        }

        /// <summary>The chunk that has this tile; null if it is not loaded.</summary>
        public Chunk At(int version, int x, int y) =>
            cached.TryGetValue(Key(version, x / Size, y / Size), out var chunk) ? chunk : null;

        /// <summary>Forgets the requests of a connection that has ended.</summary>
        public void Restart() => loading.Clear();

        /// <summary>Forgets the chunks of an editable map that are outside a frame's <c>window</c>.</summary>
        public void KeepWindow(List<double> window)
        {
            foreach (long key in new List<long>(cached.Keys))
            {
                long column = key & 0xffff, row = key >> 16;
                if (column < window[0] || row < window[1] || column > window[2] || row > window[3])
                    cached.Remove(key);
            }
        }

        /// <summary>Applies an item of a frame's <c>tiles</c>. False for a tile whose chunk is missing.</summary>
        public bool ApplyPatch(TileArea area, List<object> masks, List<object> layers)
        {
            if (area.Size == Size)
                cached[Key(0, area.X / Size, area.Y / Size)] = new Chunk(masks, layers);
            else
                At(0, area.X, area.Y)?.SetTile(area.X, area.Y, masks, layers);
            return At(0, area.X, area.Y) != null;
        }

        public void LoadAround(WorldMap map, Point center, double sight)
        {
            center *= map.Resolution;
            double reach = Timeline.Clamp(2 * sight * map.Resolution, ChunkReachTiles, MaxChunkReachTiles);
            while (FindNearestMissing(map, center, reach, out int column, out int row)
                && loading.Count < ChunksInFlight && Shares.Clock() >= retryAt)
                Load(map, column, row);
        }

        static long Key(long version, long column, long row) => version << 32 | row << 16 | column;

        /// <summary>Also marks the loaded chunks within reach as needed.</summary>
        bool FindNearestMissing(WorldMap map, Point center, double reach, out int nearestColumn, out int nearestRow)
        {
            int lastColumn = (int)Math.Min(map.Width - 1, center.X + reach) / Size;
            int lastRow = (int)Math.Min(map.Height - 1, center.Y + reach) / Size;
            double shortest = double.PositiveInfinity, now = Shares.Clock();
            nearestColumn = nearestRow = -1;
            for (int row = (int)Math.Max(0, center.Y - reach) / Size; row <= lastRow; row++)
            {
                for (int column = (int)Math.Max(0, center.X - reach) / Size; column <= lastColumn; column++)
                {
                    long key = Key(map.Version, column, row);
                    double distance = (new Point(column + 0.5, row + 0.5) * Size - center).Length;
                    if (cached.TryGetValue(key, out var chunk))
                    {
                        chunk.NeededAt = now;
                    }
                    else if (distance < shortest && !loading.Contains(key))
                    {
                        shortest = distance;
                        nearestColumn = column;
                        nearestRow = row;
                    }
                }
            }
            return nearestRow >= 0;
        }

        void Load(WorldMap map, int column, int row)
        {
            long key = Key(map.Version, column, row);
            loading.Add(key);
            var request = new Map { ["msg"] = method, ["map"] = map.Name, ["x"] = (double)column, ["y"] = (double)row };
            client.Connection.Request(request, reply =>
            {
                loading.Remove(key);
                // During a reload, the group that answers can have another version of the map than the zone.
                if (reply.GetText("digest") != map.Digest)
                {
                    retryAt = Shares.Clock() + ChunkRetryS;
                    return;
                }
                if (cached.Count == MaxChunks)
                    EvictOldest();
                cached[key] = new Chunk(reply.GetList("solid"), reply.GetList("layers"));
                loaded(map, new TileArea(column * Size, row * Size, Size));
            });
        }

        void EvictOldest()
        {
            long oldest = -1;
            foreach (var entry in cached)
            {
                if (oldest < 0 || entry.Value.NeededAt < cached[oldest].NeededAt)
                    oldest = entry.Key;
            }
            cached.Remove(oldest);
        }
    }
}
