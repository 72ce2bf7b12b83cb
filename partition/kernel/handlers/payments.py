"""Passes a payment on from step to step, and finds the users that it has reached.

Each step has a *path*, which a replay computes again: the path of the step before it, a *label* for the call
or job that leads to it, and one byte that tells the called method from its `then`. Labels leave out the
arguments, which may be times or new IDs. The ledger stores paths, so their derivation must not change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from hashlib import blake2b
from typing import Final

from connserver.errors import ClientError
from connserver.protocol.ids import FIRST_NAMED_LOCAL, local_of, named_id
from connserver.protocol.objects import Object
from connserver.protocol.records import pack_record, replace
from partition.kernel.handlers.causes import is_silent
from partition.kernel.handlers.effects import Background, Call, CallEffect, Outcome, RoomJoin, StartJob
from partition.kernel.handlers.http_results import is_error_response
from partition.kernel.handlers.invocation import Invocation
from partition.messages.callers import Caller
from partition.messages.operations import Refusal
from partition.messages.payments import OwedStep, Payment
from partition.objects.schema.kinds import USER

LABEL_BYTES: Final = 3
MAX_PATH_BYTES: Final = 128
"""The steps of a longer chain, such as a method that calls itself, are not recorded."""
SEED_BITS: Final = 63
KEYED_SEED: Final = 1 << SEED_BITS
"""Marks a seed for `KeyedRandom`. A stored payment without it has drawn from Python's ordinary generator."""
FIRST_STEP: Final = b"c"
"""The path of the first step, and the end of that of any called method."""
THEN: Final = b"t"


class PaymentDiffers(ClientError):
    """A step of a replay was rolled back, because it would not deliver what the first run did."""

    CODE: Final = "payment_differs"

    def __init__(self, payment: Payment, problem: str) -> None:
        remedy = "retry it with code that delivers the same, or with --allow-harm"
        super().__init__("conflict", f"this run of a payment would {problem}; {remedy}", code=self.CODE)
        self.payment = payment


def path_of_step(payment: Payment, invocation: Invocation) -> bytes | None:
    """Return the path of a step, or None if it is not recorded."""
    if payment.path is None:
        return None
    return payment.path + (FIRST_STEP if invocation.result is None else THEN)


def owed_step(invocation: Invocation, error: Refusal | ClientError) -> OwedStep | None:
    """Return a failed handler as a step of a replay, or None if no replay has to wait for it."""
    payment = invocation.caller.payment
    if payment is None or payment.expected is None:
        return None
    path = path_of_step(payment, invocation)
    if path is None:
        return None
    has_delivered = any(step.path.startswith(path) for step in payment.expected)
    return OwedStep(payment.slot, path) if has_delivered or error.code == PaymentDiffers.CODE else None


class Branches:
    """Continues a step's payment in the work that the step starts. Equal pieces of work are numbered."""

    def __init__(self, payment: Payment) -> None:
        self._payment = payment
        self._counts: Counter[tuple[object, ...]] = Counter()

    def label_of(self, effect: CallEffect) -> bytes | None:
        """Return the label of the next effect, or None if no step can follow from it."""
        match effect:
            case Call() | Background(call=Call()):
                call = effect if isinstance(effect, Call) else effect.call
                assert call is not None
                name, target = call.method, _lasting_target(call)
            case StartJob() | Background():
                name, target = effect.function, 0
            case RoomJoin():
                name, target = effect.then, 0
            case _:
                return None
        # The awaited effect is counted apart, because a retry of its request repeats only that one.
        work = name, target, effect.deferred
        self._counts[work] += 1
        return _hash([*work, self._counts[work]], LABEL_BYTES)

    def payment_of(self, effect: CallEffect) -> Payment:
        """Return the payment for the caller of the next effect."""
        payment = self._payment
        label = self.label_of(effect)
        if label is None:
            return replace(payment, path=None, seed=0, expected=None)
        if payment.stage == "callback":  # the step that records it again needs the first run's seed
            return replace(payment, expected=None)
        if payment.seed:
            seed = int.from_bytes(_hash([payment.seed, label], 8), "big") >> (64 - SEED_BITS)
            payment = replace(payment, seed=seed | payment.seed & KEYED_SEED)
        if payment.path is None or len(payment.path) >= MAX_PATH_BYTES:
            return replace(payment, path=None, expected=None)
        path = payment.path + label
        if payment.expected is None:
            return replace(payment, path=path)
        expected = tuple(step for step in payment.expected if step.path.startswith(path))
        return replace(payment, path=path, expected=expected)


def _lasting_target(call: Call) -> int:
    """An allocated ID differs in a replay, and so does `me` if an operator has assigned the payment."""
    is_named = local_of(call.target) >= FIRST_NAMED_LOCAL
    return call.target if is_named and call.target != call.origin else 0


def _hash(parts: list[object], size: int) -> bytes:
    return blake2b(pack_record(parts), digest_size=size).digest()


def mark_payment(
    outcome: Outcome, caller: Caller, targets: Iterable[Object], touched: tuple[int, ...]
) -> None:
    """Pass a payment's ID on to the effects, and name the objects and users that it has reached."""
    outcome.caller = caller
    if not delivers(outcome, has_changes=bool(outcome.images or outcome.edits)):
        return
    outcome.paid_objects = touched
    if is_silent(caller.action):
        return
    outcome.payers = tuple(target.oid for target in targets if target.oid == named_id(USER, target.named))


def has_failed(outcome: Outcome) -> bool:
    """Whether a step has returned an error."""
    return outcome.error is not None or is_error_response(outcome.result)


def delivers(outcome: Outcome, *, has_changes: bool) -> bool:
    """Whether a step of a payment has accepted it. A step that waits for a verification has not."""
    if has_failed(outcome):
        return False
    awaited = [effect for effect in outcome.effects if getattr(effect, "deferred", False)]
    if not awaited:
        return True
    if any(getattr(effect, "then", "") for effect in awaited):
        return False  # the `then` can still refuse, for example after a check of the receipt
    # It returns the Reply of other work. Without changes of its own, it has only passed the payment on.
    return has_changes
