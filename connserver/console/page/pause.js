/* Computes the charts of a drill. No side effects. `progress.acked` counts the acknowledged operations in each bin of
 * `bin_ms` since the load started. */

const WIDTH = 1000;
const HEIGHT = 100;
export const BOX = `0 0 ${WIDTH} ${HEIGHT}`;

/** Returns the bins between two times, as far as they have been measured. */
export const between = ({ acked, bin_ms: bin }, from_ms, to_ms) =>
  acked.slice(Math.max(0, Math.floor(from_ms / bin)), Math.ceil(to_ms / bin));

/** Merges every `times` consecutive bins into one. */
export const mergeBins = (bins, times) =>
  Array.from({ length: Math.floor(bins.length / times) }, (_, index) =>
    bins.slice(index * times, (index + 1) * times).reduce((sum, value) => sum + value, 0));

/** The longest time without any operation after the kill, as {from_ms, to_ms}; null if there was none. */
export const pauseOf = ({ acked, bin_ms: bin, killed_ms: killed }) => {
  if (killed === null || killed === undefined) return null;
  let longest = null, from = null;
  const first = Math.floor(killed / bin);
  for (let index = first; index <= acked.length; index += 1) {
    if (acked[index] === 0) from ??= index;
    else if (from !== null) {
      if (index < acked.length && (!longest || index - from > longest[1] - longest[0])) longest = [from, index];
      from = null;
    }
  }
  return longest && { from_ms: longest[0] * bin, to_ms: longest[1] * bin };
};

/** Returns an SVG path with a bar for each bin. The full width has room for `places` bars. */
export const barsOf = (bins, places) => {
  const max = Math.max(1, ...bins), step = WIDTH / places;
  return bins.map((value, index) => {
    const height = (HEIGHT * value) / max;
    return value ? `M${(index * step).toFixed(1)} ${HEIGHT}v${-height.toFixed(1)}h${(step * 0.8).toFixed(1)}V${HEIGHT}z` : "";
  }).join("");
};
