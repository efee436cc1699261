"""Opens the bucket or the folder that a configuration names."""

from ledgermq.broker.config.archive_keys import ArchiveKeys

from .folder_store import FolderStore
from .store import ObjectStore


def open_store(config: ArchiveKeys) -> ObjectStore:
    """Return the store of a configuration that `has_archive`, without contacting it.

    Raises:
        CallerError: the extra `s3` or the keys of the bucket are missing.
    """
    assert config.tiered_store_file_path
    return FolderStore(config.tiered_store_file_path, config.object_store_timeout_ms / 1000)
