"""`mqadmin leaveTopic` and `markTopicRead`, which release unread messages.

RocketMQ has neither subcommand.
"""

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import TOPIC
from ledgermq.client.admin import previews


@subcommand(
    "leaveTopic",
    help_text="Remove a topic from a consumer group, until the group subscribes, pulls or pops"
    " there again. Its unread messages there are then no lag, and retention may remove them like"
    " read ones. Its offsets stay.",
    examples="mqadmin leaveTopic -n 127.0.0.1:9876 -g stock -t Orders",
    modifies=True,
    question="Let the consumer group {group} give up the topic {topic}?",
    previews=True,
)
@click.option("-g", "--group", required=True, help="Consumer group.")
@TOPIC
async def leave_topic(common: CommonOptions, group: str, topic: str) -> None:
    """Show what the group gives up, and tell the leaders of the topic."""
    group, topic = group.strip(), topic.strip()
    async with common.session() as session:
        await common.preview(previews.of_leaving(session, group, topic))
    async with common.admin() as admin:
        await admin.leave_topic(group, topic)
    if common.as_json:
        output.show_json({"group": group, "topic": topic})
    else:
        output.print_line(f"The consumer group {group} has left the topic {topic}.")


@subcommand(
    "markTopicRead",
    help_text="Say that a topic waits for no first consumer group, for example because only"
    " programs without a group read it. Retention may then remove its messages like read ones."
    " Consumer groups still hold what they have not committed.",
    examples="mqadmin markTopicRead -n 127.0.0.1:9876 -t Clicks",
    modifies=True,
    question="Stop keeping the messages of {topic} for its first consumer group?",
    previews=True,
)
@TOPIC
async def mark_topic_read(common: CommonOptions, topic: str) -> None:
    """Name the broker groups that miss the change, and tell the leaders of the topic."""
    topic = topic.strip()
    async with common.session() as session:
        await common.preview(previews.of_marking(session, topic))
    async with common.admin() as admin:
        await admin.mark_topic_read(topic)
    if common.as_json:
        output.show_json({"topic": topic})
    else:
        output.print_line(f"The topic {topic} waits for no first consumer group.")
