"""`Accounts`: players who have an account from the first second, and can later sign in on other devices.

A device has a key, and the login name of its guest is a hash of that key (`connserver.auth.player_keys`), so
a guest needs nothing stored but the user object. A player who registers gets a *record* beside it, which
lists the devices that can log in. Account names and identities are objects of their own, in any partition, so
that each belongs to one player in the whole cluster.

`accounts` is the public class. It is composed of `records` (devices, identities and logins), `credentials`
(password hashes), `password_sign_in`, `identities` (sign-in with a provider), `departures` (the identities of
a player who is left behind) and `expiry`. `kinds` defines what is stored, and `throttle` limits password
guessing. A mailer adds `contacts` (addresses and codes), `addresses`, `mail_reset` and `mail_limits`; `mail`
has its interface and texts.

Invariants:

* No log, backup or other partition gets a password, a key or an IP address. A password waits in memory while
  its salt is fetched, and is hashed in the process that received it. No parked call contains a hash.
* A call that arrives late cannot undo a sign-out or a deletion: the record must still have the credential.
* A stored call can lack the arguments that were added since, which therefore have defaults.
"""

from connserver.parts.accounts.accounts import Accounts

__all__ = ["Accounts"]
