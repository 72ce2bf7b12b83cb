// What the manual's JavaScript examples take from earlier examples, or from the reader's game.
import type * as library from "./connserver.js";

type Helper = (...values: any[]) => any;

/** The examples are from many games, so their replies can have any fields. */
interface Game extends library.AnyGame { methods: { [name: string]: (fields?: library.Fields) => any } }

/** Every example imports it, because the DOM has a global of this name. */
export declare const event: library.ClientEvent;

declare global {
  const Client: typeof library.Client, Refused: typeof library.Refused;
  let me: library.Client<Game>, client: library.Client<Game>;
  const room: library.Room, arena: library.Room, duel: library.Room, party: library.Room;
  const world: library.World;

  const gateways: string[], rooms: { room: string }[];
  const email: string, password: string, newPassword: string, code: string, token: string, client_id: string;
  const stick: { x: number; y: number }, SPEED: number, HZ: number;
  const banner: HTMLElement, sdk: any;
  const show: Helper, hide: Helper, showGold: Helper, showPrice: Helper, showButton: Helper, showBubble: Helper;
  const draw: Helper, redraw: Helper, drawPawn: Helper, drawShip: Helper;
  const addSprite: Helper, moveSprite: Helper, removeSprite: Helper;
  const play: Helper, buyInStore: Helper, playerAnswers: Helper;

  interface Document { getElementById(id: string): any }
}
