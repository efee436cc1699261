"""Names of the versions that RocketMQ's clients send as a number."""

from typing import Final

# Ordinals of upstream's versions: two for each since 4.0.0, of a snapshot and of the release.
_ORDINAL_4_0_0: Final = 213
# Ordinal of V3_1_8_SNAPSHOT: older consumers do not respond to the requests 307 and 309.
RUNNING_INFO_VERSION: Final = 62
# Ordinal of V5_0_0. Clients from then on notice a regular close at once. After a reset they may
# open another connection first, and then wait in vain for the responses expected on the old one.
NOTICES_CLOSE_VERSION: Final = 413


def version_text(ordinal: int) -> str:
    """The name of a client's version: 403 is V4_9_5."""
    number, is_release = divmod(ordinal - _ORDINAL_4_0_0 + 1, 2)
    if number < 0:
        return "V3"
    major, minor, patch = 4 + number // 100, number // 10 % 10, number % 10
    return f"V{major}_{minor}_{patch}" + ("" if is_release else "_SNAPSHOT")
