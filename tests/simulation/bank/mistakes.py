"""Mistakes in loans and retries, each as a patch of the real code. The bank test must catch them all."""

from math import inf
from unittest.mock import patch

from connserver.protocol.records import replace
from partition.features.administration.split import Splitter
from partition.features.dispatcher import Dispatcher
from partition.features.transactions.borrowers import Borrowers
from partition.kernel.executor import Executor
from partition.kernel.timers import Timers
from partition.kernel.waiting.loans import Loans, Lock, StoredLoan
from partition.kernel.waiting.retries import Retries
from partition.kernel.waiting.work import Waiters
from partition.sql_views import in_flight

MISTAKES = {}
"""By name, a patch to use in a `with` statement."""


def mistake(owner, name):
    """Register a replacement for a function, which it gets as its first argument."""

    def register(wrong):
        original = getattr(owner, name)
        MISTAKES[wrong.__name__] = patch.object(owner, name, lambda *args, **kw: wrong(original, *args, **kw))

    return register


@mistake(Dispatcher, "attempt")
def ordinary_handlers_ignore_loans(run, dispatcher, invocation, now):
    with dispatcher.store.unlocked([*dispatcher.store.lent] if invocation.borrowed is None else []):
        return run(dispatcher, invocation, now)


@mistake(Borrowers, "_wait")
def always_wait(wait, borrowers, *arguments):
    with patch.object(Loans, "ticket_of", lambda loans, body: (inf, 0)):
        wait(borrowers, *arguments)


@mistake(Borrowers, "_end")
def a_refusal_keeps_its_loans(end, borrowers, borrow, outcome):
    end(borrowers, replace(borrow, copies=[]) if outcome.error else borrow, outcome)


@mistake(Executor, "run")
def loans_time_out(run, executor, *arguments):
    loans = executor.loans
    for body, lock in [*loans.locks.items()]:
        if lock.record and loans._turn.world_time - lock.since > 0.2:
            loans.end(body)
    run(executor, *arguments)


def _delete_loans(objects, is_lost):
    for record, _ in [*objects.all(StoredLoan)]:
        if is_lost(record):
            objects.delete(record, StoredLoan.KIND)


@mistake(Loans, "load")
def loans_are_not_stored(load, loans):
    _delete_loans(loans._objects, lambda record: True)
    load(loans)


@mistake(Splitter, "split")
def a_split_drops_loans(split, splitter, groups):
    _delete_loans(splitter._objects, lambda record: groups.of(record) == len(groups) - 1)
    split(splitter, groups)


@mistake(Loans, "hand_over")
def a_handover_drops_the_loan(hand_over, loans, body, send):
    hand_over(loans, body, lambda loan: send(None))


@mistake(Loans, "hand_over")
def a_handover_drops_waiters(hand_over, loans, *arguments):
    with patch.object(Waiters, "resend", Waiters._take):
        hand_over(loans, *arguments)


@mistake(Loans, "_resume_at")
def only_one_waiter_wakes(resume_next, loans, body, guard):
    resume_next(loans, body, guard)
    loans.returned.pop(body, None)


@mistake(Borrowers, "_advance")
def a_call_reuses_its_own_loan(advance, borrowers, borrow):
    """It has overtaken the write-back of its earlier attempt, which will end the loan."""
    loans, held = borrowers._loans, {copy.oid for copy in borrow.copies}
    for oid, body in [*loans.bodies.items()]:
        if oid not in held and loans.ticket_of(body) == borrow.ticket:
            loans.end(body)
            borrow = borrowers._borrow(borrow, [body])
    advance(borrowers, borrow)


@mistake(in_flight, "edited_image")
def snapshots_ignore_write_backs(edited_image, image, edits):
    return image


@mistake(Lock, "next_borrower")
def the_newest_waiter_goes_first(next_borrower, lock):
    """Every transaction still finishes once the load has stopped."""
    user = max(lock.borrowers, key=lambda user: lock.borrowers[user][-1])
    return (lock.borrowers[user] if len(lock.borrowers[user]) > 1 else lock.borrowers.pop(user)).pop()


@mistake(Executor, "_fail")
def a_failed_timer_is_dropped(fail, executor, invocation, outcome, again):
    return getattr(again, "KIND", "") != "timer" and fail(executor, invocation, outcome, again)


@mistake(Executor, "_fail")
def a_failed_call_is_dropped(fail, executor, invocation, outcome, again):
    return invocation.method.name != "bank.set_timer" and fail(executor, invocation, outcome, again)


@mistake(Retries, "restore")
def failed_work_is_not_loaded(restore, retries, work, failure):
    pass


@mistake(Retries, "release")
def failed_work_stays_parked(release, retries):
    pass


@mistake(Timers, "apply")
def a_timer_does_not_repeat(apply, timers, change, *arguments, **options):
    apply(timers, replace(change, every_s=0.0), *arguments, **options)
