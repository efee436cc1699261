"""The keys of a broker.conf that have no effect here, each with the reason.

A key with an effect is a field of `BrokerConfig`. A key that RocketMQ knows, or that a published
configuration has, and that no broker here uses is in `INERT`; if it limits anybody, in
`ledgermq.process.restrictions`. docs/config.md is generated from all three.
"""

from typing import TypedDict


class Inert(TypedDict, total=False):
    """Why a key has no effect, for each kind of broker in which it has none."""

    group: str
    standalone: str


def _in_both(reason: str) -> Inert:
    return Inert(group=reason, standalone=reason)


_THREADS = _in_both("one event loop serves all requests; there is no thread pool to size")
_QUEUES = _in_both(
    "without a thread pool there is no request queue; sendThreadPoolQueueCapacity limits pending"
    " sends"
)


def _ha(reason: str) -> Inert:
    return Inert(
        group="DLedger replicates the log; there is no separate HA channel", standalone=reason
    )


_HA_DEFAULT = _ha("RocketMQ's default always applies")
_DELAY_PROGRESS = Inert(
    group="the progress of delayed messages is a consumer offset; see offsetFlushIntervalMs",
    standalone="the progress of delayed messages is a consumer offset; see"
    " flushConsumerOffsetInterval",
)
_INDEX_QUERY = _in_both("only maxMsgsNumBatch limits a query by key")
_FILTER = _in_both("a SQL92 filter reads the messages themselves; no index of matches is kept")
_MEMORY = _in_both(
    "the operating system manages the page cache; no file is mapped, warmed or locked"
)
_FAST_FAILURE = _in_both("requests are served as they arrive; none waits in a queue")
_HISTORY = Inert(
    group="consumer offsets are records of the log; see offsetFlushIntervalMs",
    standalone="no history of consumer offsets is kept; see flushConsumerOffsetInterval",
)
_NAMESRV = _in_both("a broker registers all its topics in each period, uncompressed")
_BUFFERS = _in_both("the operating system sizes socket buffers")
_CLIENT = _in_both("the limits of connections to name servers are fixed")
_COMMERCIAL = _in_both("there are no commercial statistics")
_LMQ = Inert(
    group="lite topics need no switch; other light queues are not supported",
    standalone="lite topics need a broker group, which may have one node: set"
    " enableDLegerCommitLog=true, dLegerGroup, dLegerSelfId and dLegerPeers",
)
_RETRY_LEVELS = _in_both("a retry keeps its priority, and precedes the other messages of its level")
_SCHEDULE = _in_both("delayed messages are always delivered many at a time")
_STATS = _in_both("the statistics are fixed; those of a name end after a day without messages")

INERT: dict[str, Inert] = {
    "adminBrokerThreadPoolNums": _THREADS,
    "asyncSendEnable": _THREADS,
    "authConfigPath": _in_both("users are stored with the topics, not in RocksDB"),
    "autoDeleteUnusedStats": _STATS,
    "bitMapLengthConsumeQueueExt": _FILTER,
    "brokerFastFailureEnable": _FAST_FAILURE,
    "brokerIP2": _ha("slaves connect to brokerIP1"),
    "channelNotActiveInterval": _CLIENT,
    "checkCRCOnRecover": _in_both("every record is checked, whatever is set"),
    "checkTransactionMessageEnable": _in_both("producers are always asked; see transactionTimeOut"),
    "clientAsyncSemaphoreValue": _THREADS,
    "clientCallbackExecutorThreads": _THREADS,
    "clientChannelMaxIdleTimeSeconds": _CLIENT,
    "clientCloseSocketIfTimeout": _CLIENT,
    "clientManageThreadPoolNums": _THREADS,
    "clientManageThreadPoolQueueCapacity": _QUEUES,
    "clientManagerThreadPoolQueueCapacity": _QUEUES,
    "clientOnewaySemaphoreValue": _THREADS,
    "clientPooledByteBufAllocatorEnable": _MEMORY,
    "clientSocketRcvBufSize": _BUFFERS,
    "clientSocketSndBufSize": _BUFFERS,
    "clientWorkerThreads": _THREADS,
    "commercialBaseCount": _COMMERCIAL,
    "commercialBigCount": _COMMERCIAL,
    "commercialEnable": _COMMERCIAL,
    "commercialTimerCount": _COMMERCIAL,
    "commercialTransCount": _COMMERCIAL,
    "commitCommitLogLeastPages": _MEMORY,
    "commitCommitLogThoroughInterval": _MEMORY,
    "commitIntervalCommitLog": _MEMORY,
    "compressedRegister": _NAMESRV,
    "connectTimeoutMillis": _CLIENT,
    "consumerFallbehindThreshold": _in_both("slow consumers are not disabled"),
    "consumerManageThreadPoolNums": _THREADS,
    "consumerManagerThreadPoolQueueCapacity": _QUEUES,
    "debugLockEnable": _in_both("one event loop appends; there is no lock"),
    "defaultQueryMaxNum": _INDEX_QUERY,
    "diskFallRecorded": _STATS,
    "duplicationEnable": _in_both("see conf/dledger for several copies of the log"),
    "enableBatchPush": _in_both("messages are always copied in batches"),
    "enableCalcFilterBitMap": _FILTER,
    "enableConsumeQueueExt": _FILTER,
    "enableControllerMode": _in_both(
        "there is no controller; the nodes of a group of conf/dledger elect their leader"
    ),
    "enableDetailStat": _STATS,
    "enableLmq": _LMQ,
    "enableMultiDispatch": _LMQ,
    "enableScheduleAsyncDeliver": _SCHEDULE,
    "enableScheduleMessageStats": _STATS,
    "enableSlaveActingMaster": Inert(
        group="a group without a leader elects one; no follower acts as its master",
        standalone="a slave serves consumers, and never accepts messages",
    ),
    "endTransactionPoolQueueCapacity": _QUEUES,
    "endTransactionThreadPoolNums": _THREADS,
    "endTransactionThreadPoolQueueCapacity": _QUEUES,
    "expectConsumerNumUseFilter": _FILTER,
    "fastFailIfNoBufferInStorePool": _MEMORY,
    "filterDataCleanTimeSpan": _FILTER,
    "filterServerNums": _in_both("filter servers ended with 4.x"),
    "filterSupportRetry": _in_both("a message that was given back is delivered without a filter"),
    "flushCommitLogTimed": Inert(
        group="one fdatasync flushes all that has arrived, as flushDiskType says",
        standalone="ASYNC_FLUSH always flushes at intervals, SYNC_FLUSH at once",
    ),
    "flushConsumerOffsetHistoryInterval": _HISTORY,
    "flushDelayOffsetInterval": _DELAY_PROGRESS,
    "flushLeastPagesWhenWarmMapedFile": _MEMORY,
    "forceRegister": _NAMESRV,
    "haHousekeepingInterval": _HA_DEFAULT,
    "haMasterAddress": _ha("a slave learns its master's address from the name servers"),
    "haSendHeartbeatInterval": _HA_DEFAULT,
    "haTransferBatchSize": _HA_DEFAULT,
    "heartbeatThreadPoolNums": _THREADS,
    "heartbeatThreadPoolQueueCapacity": _QUEUES,
    "highSpeedMode": _in_both("the broker has no separate high-speed mode"),
    "isolateLogEnable": _in_both("there is one log file; see ROCKETMQ_LOG_HOME"),
    "litePullMessageThreadPoolNums": _THREADS,
    "mappedFileSizeConsumeQueueExt": _FILTER,
    "maxDelayTime": _in_both("messageDelayLevel alone says how long a level is"),
    "maxErrorRateOfBloomFilter": _FILTER,
    "maxLmqConsumeQueueNum": _LMQ,
    "messageIndexSafe": _in_both("a damaged index is always rebuilt from the log"),
    "msgTraceTopicName": _in_both("the trace topic is RMQ_SYS_TRACE_TOPIC"),
    "offsetCheckInSlave": _in_both(
        "followers and slaves never respond 'offset moved' for a message they do not have yet"
    ),
    "osPageCacheBusyTimeOutMills": _FAST_FAILURE,
    "popFromRetryProbabilityForPriority": _RETRY_LEVELS,
    "processReplyMessageThreadPoolNums": _THREADS,
    "processReplyMessageThreadPoolQueueCapacity": _QUEUES,
    "pullMessageThreadPoolNums": _THREADS,
    "pullThreadPoolQueueCapacity": _QUEUES,
    "putMessageFutureThreadPoolNums": _THREADS,
    "putMsgIndexHightWater": _in_both("the key index follows in its own time"),
    "putThreadPoolQueueCapacity": _QUEUES,
    "queryMessageThreadPoolNums": _THREADS,
    "queryThreadPoolQueueCapacity": _QUEUES,
    "readOnlyCommitLogStorePaths": _in_both("the log has one folder"),
    "replyThreadPoolQueueCapacity": _QUEUES,
    "rocketmqHome": _in_both(
        "only the shell wrappers use the home folder, from the variable ROCKETMQ_HOME"
    ),
    "scheduleAsyncDeliverMaxPendingLimit": _SCHEDULE,
    "scheduleAsyncDeliverMaxResendNum2Blocked": _SCHEDULE,
    "sendMessageThreadPoolNums": _THREADS,
    "serverAsyncSemaphoreValue": _THREADS,
    "serverCallbackExecutorThreads": _THREADS,
    "serverChannelMaxIdleTimeSeconds": _in_both(
        "an idle connection is closed after upstream's 120 s"
    ),
    "serverOnewaySemaphoreValue": _THREADS,
    "serverPooledByteBufAllocatorEnable": _MEMORY,
    "serverSelectorThreads": _THREADS,
    "serverSocketBacklog": _BUFFERS,
    "serverSocketRcvBufSize": _BUFFERS,
    "serverSocketSndBufSize": _BUFFERS,
    "serverWorkerThreads": _THREADS,
    "timerPrecisionMs": _in_both("timer messages are delivered within 0.1 s, whatever is set"),
    "transferMsgByHeap": _MEMORY,
    "transientStorePoolEnable": _MEMORY,
    "transientStorePoolSize": _MEMORY,
    "useEpollNativeSelector": _THREADS,
    "useReentrantLockWhenPutMessage": _in_both("one event loop appends; there is no lock"),
    "useSeparateRetryQueue": _RETRY_LEVELS,
    "useServerSideResetOffset": _in_both(
        "the broker always stores new offsets, and also tells the consumers"
    ),
    "waitTimeMillsInHeartbeatQueue": _FAST_FAILURE,
    "waitTimeMillsInPullQueue": _FAST_FAILURE,
    "waitTimeMillsInSendQueue": _FAST_FAILURE,
    "waitTimeMillsInTransactionQueue": _FAST_FAILURE,
    "warmMapedFileEnable": _MEMORY,
    "writeBufferHighWaterMark": _BUFFERS,
    "writeBufferLowWaterMark": _BUFFERS,
}
