"""Transactions over several objects: a handler runs where `me` is, and borrows the others.

This is two-phase locking without a coordinator. The call itself, a `Borrow`, travels to its objects:

1. If `me` and all remaining objects are in this group and not lent, the handler runs on them. With one group,
   that is the whole protocol.
2. Otherwise each group on the way stores a *loan* beside its objects, and adds their copies to the `Borrow`.
   The group of `me` comes last, and lends only what the call has had to wait for.
3. The handler's log entry is the commit point. It contains a `WriteBack` for each loan, ahead of all effects
   and the result. After a failure, they have no edits.
4. The lender applies the edits and ends the loan. No handler runs, and nothing can refuse them.

Each step commits with the outbox message of the next, so a crash needs no recovery. Loans never time out,
because the handler may have committed.

A `Borrow` that meets a lent object waits there. Unless its *ticket* is older than the borrower's, it first
returns its own loans (wait-die), so there is no deadlock. It keeps its ticket, and eventually is the oldest.

* `borrowers`: the journey of a `Borrow`.
* `lending`: making copies and applying write-backs.
* `addresses`: finding an object that may be a moving entity.
* `chunk_loans`: borrowing the tiles of a world.
* `readings`: what parts know about a borrowed user.
* `waits`: what operators see.
* `recall`: ending the loans that a recovery has orphaned.

`partition.kernel.waiting.loans` holds the loans of a group, and the work that waits for them.
"""
