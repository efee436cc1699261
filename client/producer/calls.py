"""A producer's requests about a message that it has sent: end its transaction, recall it."""

from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.leader_calls import LeaderCalls
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.send import RecallMessageRequest
from ledgermq.remoting.headers.transaction import EndTransactionRequest


class ProducerCalls(LeaderCalls):
    """Sends the requests to the leader of `queue`, which is the queue of the send's result."""

    async def end_transaction(
        self, queue: MessageQueue, header: EndTransactionRequest, timeout_ms: int
    ) -> None:
        """Commit a transaction or roll it back."""
        await self.ask("end transaction", queue, RequestCode.END_TRANSACTION, header, timeout_ms)

    async def recall(self, queue: MessageQueue, group: str, handle: str, timeout_ms: int) -> None:
        """Cancel a delayed message."""
        header = RecallMessageRequest(topic=queue.topic, recall_handle=handle, producer_group=group)
        await self.ask("recall", queue, RequestCode.RECALL_MESSAGE, header, timeout_ms)
