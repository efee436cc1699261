"""The keys with which a client signs its requests."""

from ledgermq.base.errors import CallerError
from ledgermq.client.errors import InvalidArgument
from ledgermq.client.profile import current_profile
from ledgermq.remoting.acl.credentials import Credentials, find_credentials


def keys_of(access_key: str | None, secret_key: str | None) -> Credentials | None:
    """Return the keys to sign with; None: there are none, see `find_credentials`.

    Raises:
        InvalidArgument: one of the two keys is missing, or the file with them is wrong.
    """
    try:
        return find_credentials(access_key, secret_key, _of_profile)
    except InvalidArgument:
        raise
    except CallerError as e:
        raise InvalidArgument(str(e), "Give the accessKey and secretKey of one account") from e


def _of_profile() -> Credentials | None:
    profile = current_profile()
    return profile.keys if profile else None
