"""The verb that calls each public method of the Python client, or the reason why none does."""

VERBS = {
    "send": "Producer.send Producer.send_many Producer.send_batch Producer.queues Producer.recall"
    " TransactionProducer.begin",
    "ask": "Producer.request",
    "join": "Consumer.run Consumer.serve SimpleConsumer.run SimpleConsumer.serve"
    " SimpleConsumer.receive SimpleConsumer.ack SimpleConsumer.change_invisible PullConsumer.poll"
    " PullConsumer.commit",
    "topic": "Admin.create_topic",
    "group": "Admin.create_group",
    "replay": "Consumer.seek SimpleConsumer.subscribe SimpleConsumer.unsubscribe"
    " SimpleConsumer.subscribed",
    "reset": "Admin.reset PullConsumer.seek PullConsumer.assigned",
    "peek": "PullConsumer.queues PullConsumer.committed PullConsumer.min_offset"
    " PullConsumer.max_offset PullConsumer.read",
    "delete": "Admin.delete_group",
    "recreate": "Admin.delete_topic",
    "redeliver": "Admin.dead_letters Admin.redeliver Admin.replay_dead_letters",
    "look": "Admin.topics Admin.groups Admin.settings Admin.members Admin.lag Admin.health"
    " Admin.health_of_all Admin.offsets Admin.message Reader.queues Reader.min_offset"
    " Reader.max_offset Reader.read",
    "call": "Producer.send_oneway Admin.stuck_keys Admin.skip_key Admin.create_user"
    " Admin.update_user Admin.delete_user Admin.users Admin.set_rules Admin.delete_rules"
    " Admin.rules",
}
REASONS: dict[str, str] = {
    "stories have no disk that fills, and the last release lacks them; the group simulation sends"
    " their requests": "Admin.leave_topic Admin.mark_topic_read",
    "stories have no database; the outbox has a checker of its own": "OutboxSender.run"
    " OutboxSender.serve",
}
