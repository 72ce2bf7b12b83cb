// The errors of calls and sessions.

/** A call failed. The error has the fields of the error reply. */
export class CallError extends Error {
  constructor(reply) {
    super(`${reply.error}: ${reply.reason}`);
    Object.assign(this, reply);
  }
}

/** A plugin refused the call, with a `code` of its own. */
export class Refused extends CallError {}

/** The session has ended. `why`: expired, replaced, kicked, closed or unreachable. */
export class SessionOver extends Error {
  constructor(why, reason = `the session is ${why}`, mayHaveRun = false) {
    super(reason + (mayHaveRun ? "; it may have run" : ""));
    Object.assign(this, { why, reason, mayHaveRun });
  }
}

export const errorOf = reply => new (reply.error === "refused" ? Refused : CallError)(reply);
export const forCall = (error, sent) => error instanceof SessionOver ? new SessionOver(error.why, error.reason, sent) : error;
