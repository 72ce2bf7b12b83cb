// Types of react.js. Guide: docs/clients.md. Reference: docs/reference/javascript-api.md.
import type { AnyGame, Client, GameTypes, PredictOptions, Prediction, Room, RoomEvent, RoomOf, RoomTypes } from "connserver";

/**
 * Joins a room, and leaves it when no component uses it any more. Returns undefined while there is no client, and until
 * the room's state has arrived. If the join fails or the session ends, throws the error to the nearest error boundary.
 *
 * `room` and `options` are as for `Client.join`; changing them moves the component to another room. The hook consumes
 * the room's event stream and passes each event to `onEvent`, so you cannot also iterate over `events()`. If a plugin
 * ends the membership, the last event is `RoomLeft`.
 */
export function useRoom<N extends string, G extends GameTypes = AnyGame>(
  client: Client<G> | null | undefined,
  room: N,
  options?: { history?: number } & RoomOf<G, N>["join"],
  onEvent?: (event: RoomEvent) => unknown,
): Room<RoomOf<G, N>> | undefined;

/**
 * Returns the current value of a shared field of a room, or of the user's own object if `place` is the client. Returns
 * undefined while there is no such value. Unchanged entries keep their object identity, so `memo` works.
 */
export function useShared<S, F extends keyof S & string>(
  place: { readonly shared: S } | null | undefined,
  field: F,
): S[F] | undefined;

/**
 * Runs `room.predict(field, options)` while the component is mounted. Returns undefined while there is no room. Call the
 * result's `update` in your frame loop: it does not cause a render. `step` and `read` may be new functions on each render.
 */
export function usePrediction<R extends RoomTypes, F extends keyof R["shared"] & string, A = any>(
  room: Room<R> | null | undefined,
  field: F,
  options: PredictOptions<EntryOf<R["shared"][F]>, string, A>,
): Prediction<EntryOf<R["shared"][F]>> | undefined;
type EntryOf<V> = V[keyof V];

export {};
