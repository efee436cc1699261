"""Upstream's keys without effect in mqproxy, each with the reason."""

from typing import Final

_NAMES: Final = {
    "one event loop serves every call": """
        grpcBossLoopNum grpcWorkerLoopNum enableGrpcEpoll grpcThreadPoolNums
        grpcThreadPoolQueueCapacity grpcProducerThreadPoolNums grpcProducerThreadQueueCapacity
        grpcConsumerThreadPoolNums grpcConsumerThreadQueueCapacity grpcRouteThreadPoolNums
        grpcRouteThreadQueueCapacity grpcClientManagerThreadPoolNums
        grpcClientManagerThreadQueueCapacity grpcTransactionThreadPoolNums
        grpcTransactionThreadQueueCapacity producerProcessorThreadPoolNums
        producerProcessorThreadPoolQueueCapacity consumerProcessorThreadPoolNums
        consumerProcessorThreadPoolQueueCapacity topicRouteServiceThreadPoolNums
        topicRouteServiceThreadPoolQueueCapacity metadataThreadPoolNums
        metadataThreadPoolQueueCapacity transactionHeartbeatThreadPoolNums
        transactionHeartbeatThreadPoolQueueCapacity renewThreadPoolNums renewMaxThreadPoolNums
        renewThreadPoolQueueCapacity returnHandleGroupThreadPoolNums lockTimeoutMsInHandleGroup
        rocketmqMQClientNum enablePrintJstack printJstackInMillis printThreadPoolStatusInMillis""",
    "the relay has no thread pools, and its ports serve no gRPC": """
        enableRemotingLocalProxyGrpc localProxyConnectTimeoutMs
        remotingHeartbeatThreadPoolNums remotingTopicRouteThreadPoolNums
        remotingSendMessageThreadPoolNums remotingPullMessageThreadPoolNums
        remotingUpdateOffsetThreadPoolNums remotingDefaultThreadPoolNums
        remotingHeartbeatThreadPoolQueueCapacity remotingTopicRouteThreadPoolQueueCapacity
        remotingSendThreadPoolQueueCapacity remotingPullThreadPoolQueueCapacity
        remotingUpdateOffsetThreadPoolQueueCapacity remotingDefaultThreadPoolQueueCapacity
        remotingWaitTimeMillsInSendQueue remotingWaitTimeMillsInPullQueue
        remotingWaitTimeMillsInHeartbeatQueue remotingWaitTimeMillsInUpdateOffsetQueue
        remotingWaitTimeMillsInTopicRouteQueue remotingWaitTimeMillsInDefaultQueue""",
    "several mqproxy processes do not exchange their lists of clients": """
        heartbeatSyncerTopicClusterName heartbeatSyncerThreadPoolNums
        heartbeatSyncerThreadPoolQueueCapacity heartbeatSyncerTopicName proxyClusterName proxyName
        enableProxyClientReadServiceCleaner enableProxyClientAdminCrossProxyQuery
        proxyClientAdminPeerRequestTimeoutMillis proxyClientAdminPeerGrpcTargets
        proxyClientReadServiceCleanerInactiveTimeoutMillis
        proxyClientReadServiceCleanerIntervalMillis""",
    "routes name the address that the client itself has dialled": """
        localServeAddr useEndpointPortFromRequest""",
    "responses of brokers and name servers are cached for a fixed time": """
        topicRouteServiceCacheExpiredSeconds topicRouteServiceCacheRefreshSeconds
        topicRouteServiceCacheMaxNum topicConfigCacheExpiredSeconds topicConfigCacheRefreshSeconds
        topicConfigCacheMaxNum subscriptionGroupConfigCacheExpiredSeconds
        subscriptionGroupConfigCacheRefreshSeconds subscriptionGroupConfigCacheMaxNum
        userCacheExpiredSeconds userCacheRefreshSeconds userCacheMaxNum aclCacheExpiredSeconds
        aclCacheRefreshSeconds aclCacheMaxNum""",
    "a transaction's id has everything that is needed to end it, so nothing is stored": """
        transactionDataExpireScanPeriodMillis transactionDataMaxWaitClearMillis
        transactionDataExpireMillis transactionDataMaxNum""",
    "this value is fixed": """
        grpcShutdownTimeSeconds grpcClientConsumerMinLongPollingTimeoutMillis
        grpcServerPermitKeepAliveTimeMillis grpcServerPermitKeepAliveWithoutCalls
        grpcProxyRelayRequestTimeoutInSeconds channelExpiredInSeconds contextExpiredInSeconds
        channelExpiredTimeout transactionHeartbeatPeriodSecond transactionHeartbeatBatchNum
        longPollingReserveTimeInMillis invisibleTimeMillisWhenClear maxRenewRetryTimes
        renewSchedulePeriodMillis tlsCertWatchIntervalMs""",
    "RocketMQ's proxy has no such key either, although its Helm chart sets it": """
        enableFlowControl enableFlowLimitAction""",
    "delayed messages wait as timer messages": "useDelayLevel messageDelayLevel",
    "it follows from maxMessageSize and maxUserPropertySize": "grpcMaxInboundMessageSize",
    "lite topics have fixed limits, and a quota in their consumer group": """
        maxLiteTopicSize maxLiteRenewNumPerChannel maxSyncLiteSubscriptionRate""",
    "each request is signed with its client's account": "enableAclRpcHookForClusterMode",
    "a send goes to the queue's leader, and waits while there is none": """
        sendLatencyEnable startDetectorEnable detectTimeout detectInterval""",
    "acknowledgements are sent as they come": "enableBatchAck",
    "the brokers store the users": "authConfigPath initAuthenticationUser migrateAuthFromV1Enabled",
    "brokers are processes of their own": "brokerConfigPath",
    "write the addresses into namesrvAddr": "namesrvDomain namesrvDomainSubgroup",
    "mqproxy turns the metrics of clients off": "metricCollectorMode metricCollectorAddress",
    "messages are not traced here": "regionId traceOn",
    "metricsPromExporterPort alone turns the metrics on, for Prometheus": """
        metricsExporterType metricsGrpcExporterTarget metricsGrpcExporterHeader
        metricGrpcExporterTimeOutInMills metricGrpcExporterIntervalInMills
        metricLoggingExporterIntervalInMills metricsLabel metricsInDelta""",
    "the metrics are served at bindAddress": "metricsPromExporterHost",
}
INERT: Final = {name: reason for reason, names in _NAMES.items() for name in names.split()}
