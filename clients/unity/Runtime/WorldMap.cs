using System;
using System.Collections.Generic;

namespace ConnServer
{
    /// <summary>The map that the player's avatar is on. The chunks around the avatar load automatically.</summary>
    public sealed partial class WorldMap
    {
        public readonly string Name;
        /// <summary>The name of the instance; empty for the shared copy of the map.</summary>
        public readonly string Instance;
        /// <summary>A string that changes when a reload edits the map.</summary>
        public readonly string Digest;
        /// <summary>Whether tiles can change. Only those near the avatar are then loaded.</summary>
        public readonly bool IsEditable;
        /// <summary>In tiles, like <see cref="Height"/>.</summary>
        public readonly int Width;
        public readonly int Height;
        /// <summary>In pixels, like <see cref="TileHeight"/>.</summary>
        public readonly int TileWidth;
        public readonly int TileHeight;
        /// <summary>The names of the visible tile layers, from the bottom up.</summary>
        public readonly IReadOnlyList<string> Layers;
        /// <summary>
        /// Maps with <c>name</c>, <c>first_id</c>, <c>image</c>, <c>columns</c>, <c>tile_size</c>, <c>margin</c> and
        /// <c>spacing</c>.
        /// </summary>
        public readonly IReadOnlyList<Map> Tilesets;

        /// <summary>Stands for the digest in the keys of chunks.</summary>
        internal readonly int Version;

        readonly Chunks chunks;

        internal WorldMap(Map description, Chunks chunks)
        {
            Name = description.GetText("name");
            Instance = description.GetText("instance");
            Digest = description.GetText("digest");
            Width = (int)description.GetInteger("width");
            Height = (int)description.GetInteger("height");
            TileWidth = (int)(double)description.GetList("tile_size")[0];
            TileHeight = (int)(double)description.GetList("tile_size")[1];
            Layers = description.GetList("layers").ConvertAll(layer => (string)layer);
            Tilesets = description.GetList("tilesets").ConvertAll(tileset => (Map)tileset);
            IsEditable = description.GetFlag("editable");
            Version = IsEditable ? 0 : chunks.VersionOf(Digest);
            this.chunks = chunks;
            ReadScene(description);
        }

        /// <summary>Whether a tile is inside the map, and its chunk has loaded.</summary>
        public bool IsLoaded(int x, int y) => Contains(x, y) && chunks.At(Version, x, y) != null;

        /// <summary>Whether a tile is a wall or outside the map. False until its chunk has loaded.</summary>
        public bool IsSolid(int x, int y) => IsSolidOn(0, x, y);

        /// <summary>Like <see cref="IsSolid(int, int)"/>, on the floor that is nearest to a y of the scene.</summary>
        public bool IsSolid(int x, int y, double elevation) =>
            IsSolidOn(NearestFloor(x, y, (elevation - Origin.Y) * 100), x, y);

        internal bool IsSolidOn(int floor, int x, int y) =>
            !Contains(x, y) || (chunks.At(Version, x, y)?.IsSolid(floor, x, y) ?? false);

        /// <summary>
        /// The tile ID, including Tiled's flip flags: 0 for no tile, and null until its chunk has loaded.
        /// </summary>
        /// <param name="layer">An index into <see cref="Layers"/>.</param>
        public uint? Tile(int layer, int x, int y)
        {
            if (layer < 0 || layer >= Layers.Count)
            {
                throw new ArgumentException(
                    $"the map {Name} has no layer {layer}; use an index into [{string.Join(", ", Layers)}]");
            }
            return Contains(x, y) ? chunks.At(Version, x, y)?.Tile(layer, x, y) : 0;
        }

        bool Contains(int x, int y) => x >= 0 && y >= 0 && x < Width && y < Height;
    }
}
