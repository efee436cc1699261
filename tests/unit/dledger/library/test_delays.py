"""A delay is reported after its limit, and does not flicker."""

from ledgermq.dledger.embedded.delays import Delay


def states(delay_ms):
    """Return `is_late` every 50 ms, for a value that trails a steadily rising target."""
    delay, found = Delay(5000), []
    for now_ms in range(0, 60_000, 50):
        delay.update(now_ms, 1000 * (now_ms - delay_ms(now_ms)), 1000 * now_ms)
        found.append(delay.is_late)
    return found


def test_a_long_distance_is_not_late_while_it_takes_little_time():
    assert not any(states(lambda _: 4000))


def test_a_delay_around_the_limit_stays_late():
    found = states(lambda now_ms: 6000 if now_ms % 20_000 < 10_000 else 4000)
    assert found == [False] * 100 + [True] * 1100


def test_it_ends_under_load_when_the_delay_is_short_again():
    found = states(lambda now_ms: now_ms if now_ms < 10_000 else 300)
    assert found[:200] == [False] * 101 + [True] * 99
    assert not any(found[220:])
