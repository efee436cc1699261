apiVersion: v2
name: ledgermq
description: A message broker for RocketMQ clients, with name servers, Raft broker groups, mqproxy and a dashboard
type: application
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.27.0-0"
keywords: [rocketmq, message-queue, raft]
annotations:
  licenses: Apache-2.0
