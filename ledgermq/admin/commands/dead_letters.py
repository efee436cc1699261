"""`mqadmin replayDeadLetters`, which RocketMQ does not have."""

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.output import Columns
from ledgermq.client.errors import AdminError

_REPLAYED = Columns("%-40s  %s", {"#group": "group", "#replayed": "replayed"})


@subcommand(
    "replayDeadLetters",
    help_text="Redeliver all dead letters of a consumer group, oldest first. The next run continues"
    " where this one has stopped, and includes the letters that have failed again.",
    examples="mqadmin replayDeadLetters -n 127.0.0.1:9876 -g stock",
    modifies=True,
    question="Redeliver the dead letters of {group}?",
)
@click.option("-g", "--group", required=True, help="Consumer group.")
async def replay_dead_letters(common: CommonOptions, group: str) -> None:
    """Replay them, and print their number."""
    async with common.admin() as admin:
        count = await admin.replay_dead_letters(group := group.strip())
        if not count and group not in await admin.groups():
            raise AdminError(
                f"there is no consumer group {group}", "List the groups: mqadmin consumerProgress"
            )
    output.show(_REPLAYED.table([(group, count)]), as_json=common.as_json)
