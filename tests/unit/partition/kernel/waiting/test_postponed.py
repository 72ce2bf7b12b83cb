"""The cost and the order of postponed work."""

from partition.kernel.crash_guard import NoCrashGuard
from partition.kernel.turn import TurnBuilder
from partition.kernel.waiting.postponed import Postponed
from partition.kernel.waiting.work import Repeat


def test_postponed_work_costs_one_attempt_per_round_and_keeps_its_order():
    turn = TurnBuilder()
    attempts = []
    done = []
    postponed = Postponed(turn)

    def work(number):
        attempts.append(number)
        if turn.world_time < 10:
            postponed.add("canary", Repeat(number, work, (number,)))
        else:
            done.append(number)

    for number in range(3000):
        work(number)
    while postponed.due <= 12:
        turn.world_time = max(turn.world_time, postponed.due)
        postponed.resume_next(NoCrashGuard())
    assert done == list(range(3000))
    probes = 19  # one every half second, from 0.5 s to 9.5 s
    assert len(attempts) == 2 * 3000 + probes
