"""`Purchases`: in-app purchases, delivered exactly once and to one player.

Each purchase has a *record* in its player's partition, which goes from `pending` through `paid` to
`delivered`, and can end as `cancelled` or `refunded`. Its *owner* is an object named after the store's ID, in
any partition. It decides which record gets the goods, which one holds an unlock, and how much is refunded.

| Module | Job |
|---|---|
| `purchases`, `checkout` | The public class, and its assembly from the parts below |
| `stores`, `store_jobs`, `catalog` | The interface of a store, the calls to it, and what it sells to whom |
| `orders`, `receipts` | Turn clients' requests into records, limited by `throttles` and noted in `refusals` |
| `fulfillment`, `owners` | The two halves of the state machine, whose objects `kinds` defines |
| `refunds` | Polls the stores' reports of refunds and sales |
| `unclaimed`, `recovery` | Keep the sales that have no record, and bring them to their buyers |
| `restores` | Notes deliveries and refunds in the ledger, which repeats them after a restore |

Invariants:

* The game's `deliver` and `on_refund` commit with the change of the record that prevents their repetition.
* A record exists before a store is asked to charge, and a store is acknowledged only after the delivery.
* An unfinished record always has a job, a call or a timer that continues it.
* An unlock's former holder has lost it before the next one gets it.
"""

from connserver.parts.purchases.purchases import Purchases

__all__ = ["Purchases"]
