"""The sizes of the files with which a new broker group fits a small disk. No I/O.

The Helm chart calls these functions again for each empty volume of a group, so their results must
be the same in every release.
"""

from typing import Final

LOG_FILE_KEY: Final = "mappedFileSizeCommitLog"
# The keys that `file_settings` may set.
FILE_KEYS: Final = (LOG_FILE_KEY, "mappedFileSizeConsumeQueue", "maxHashSlotNum", "maxIndexNum")

_MIB: Final = 1 << 20
_DEFAULT_BYTES: Final = 1 << 30
# A node carries on a disk of three log files. The default stays if the disk has room for the first
# number; a smaller disk gets at least the second number of files.
_ENOUGH_FILES, _WANTED_FILES = 4, 8
# With smaller log files, the queue and index files shrink too.
_SMALL_BYTES: Final = 128 * _MIB
# The default of maxMessageSize, and its highest value.
_USUAL_MESSAGE_BYTES, LARGEST_MESSAGE_BYTES = 4 * _MIB, 15 * _MIB
# A record has up to so many bytes beside its body.
_HEADER_BYTES: Final = 64 << 10


def fitting_file_bytes(disk_bytes: int, message_bytes: int | str | None = None) -> int:
    """Return the size of a new broker group's log files; one always holds the largest message.

    Args:
        disk_bytes: the smallest disk of a node; nodes on one disk each have a share.
        message_bytes: maxMessageSize, if it is set. The broker reports a wrong value.
    """
    if disk_bytes >= _ENOUGH_FILES * _DEFAULT_BYTES:
        return _DEFAULT_BYTES
    text = str(message_bytes).strip()
    largest = int(text) if text.isascii() and text.isdecimal() else _USUAL_MESSAGE_BYTES
    power_of_two = 1 << max(disk_bytes // _WANTED_FILES, 1).bit_length() - 1
    record_bytes = min(largest, LARGEST_MESSAGE_BYTES) + _HEADER_BYTES
    return max(power_of_two, (record_bytes // _MIB + 1) * _MIB)


def file_settings(file_bytes: int) -> dict[str, str]:
    """Return the keys for log files of this size; none for the default."""
    if file_bytes == _DEFAULT_BYTES:
        return {}
    values = [file_bytes]
    if file_bytes < _SMALL_BYTES:
        slots = 5_000_000 * file_bytes // _SMALL_BYTES
        values += 2_000_000, slots, 4 * slots  # smaller queue files look like a mistake
    return dict(zip(FILE_KEYS, map(str, values), strict=False))
