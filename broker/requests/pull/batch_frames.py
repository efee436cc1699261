"""Decodes the frames of a batch of pulls."""

from collections.abc import Callable

from ledgermq.broker.log.recent import BatchedPull
from ledgermq.compiled import twin_in
from ledgermq.remoting.headers.bodiless import Bodiless, decoder_of, read_bodiless
from ledgermq.remoting.headers.pull import PullMessageRequest

Request = Bodiless[PullMessageRequest]

_decode = decoder_of(PullMessageRequest)


def read_pull(frame: bytes) -> Request | None:
    """Decode a frame; None unless it has the fields of a pull. See `read_bodiless`."""
    return read_bodiless(_decode, frame)


def _subscription(request: Request) -> tuple[object, ...]:
    h = request.extFields
    return (
        request.code, request.language, h.consumer_group, h.topic, h.sys_flag, h.subscription,
        h.expression_type, h.sub_version, h.max_msg_nums, h.suspend_timeout_millis,
    )  # fmt: skip


def _read_alike(first: Request, frame: bytes) -> BatchedPull | None:
    """Decode a pull; None unless it has the subscription of `first`."""
    request = read_pull(frame)
    if request is None or _subscription(request) != _subscription(first):
        return None
    return _batched(request, frame)


def _batched(request: Request, frame: bytes) -> BatchedPull:
    h = request.extFields
    return h.queue_id, h.queue_offset, h.commit_offset, request.opaque, frame


@twin_in("_pull_frames", read_alike=_read_alike)
def read_batch(
    first: Request,
    frames: list[bytes],
    queue_count: int,
    admits: Callable[[str, bytes], bool] | None,
    remote: str,
) -> list[BatchedPull]:
    """Return the first pulls in `frames` that differ only in their queues and offsets.

    Args:
        first: the first frame, decoded and admitted.
        frames: without their lengths.
        queue_count: a pull of another queue ends the batch.
        admits: `Access.admits`; a pull that it rejects ends the batch.
        remote: the address of the client.
    """
    pulls: list[BatchedPull] = []
    for frame in frames:
        pull = _read_alike(first, frame) if pulls else _batched(first, frame)
        if pull is None or not 0 <= pull[0] < queue_count:
            break
        if pulls and admits is not None and not admits(remote, frame):
            break
        pulls.append(pull)
    return pulls
