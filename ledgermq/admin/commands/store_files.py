"""`mqadmin backupStore`, `restoreStore`, `importStore`, `exportStore`: the files of a broker.

Upstream has no such commands.
"""

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import click

from ledgermq.admin import output
from ledgermq.admin.command import JSON_OPTION, Command, reported_errors
from ledgermq.admin.options import CONFIG_FILE
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.load import load_config
from ledgermq.broker.store_tools import backup
from ledgermq.broker.store_tools.dated_backups import lock_file, next_backup
from ledgermq.broker.store_tools.export_store import write_java_store
from ledgermq.broker.store_tools.import_store import import_java_store
from ledgermq.broker.store_tools.owner import become_owner, become_owner_to_copy

from . import archive
from .other_nodes import committed_elsewhere

_USERS_GO_BACK = (
    "warning: users, passwords and rules go back too. When the brokers run, repeat their later"
    " changes, such as disabling a user; until then the earlier passwords are valid"
)


def _report(line: str) -> None:
    click.echo(line, err=True)


def _show(config: BrokerConfig, folder: Path, done: str, *, as_json: bool) -> None:
    store = str(config.store_path_root_dir)
    if as_json:
        output.show_json({"store": store, "backup": str(folder)})
    else:
        output.print_line(done.format(store=store, backup=folder))


def _with_unfinished(folder: Path) -> list[Path]:
    """Return the paths that a command writes when it builds a folder beside its place."""
    folder = folder.absolute()
    return [folder.parent, folder, Path(f"{folder}{backup.UNFINISHED}")]


def _backup_option(*, required: bool) -> Callable[[Any], Any]:
    path, text = click.Path(path_type=Path), "Folder of the backup."
    return click.option("-d", "--directory", "folder", required=required, type=path, help=text)


@click.command(
    "backupStore",
    cls=Command,
    help="Copy the store of a broker into a new folder, while the broker runs or not. Type it"
    " on the broker's machine, as its user or root. The backup has the broker's data as of its"
    " start. The command fails if another node has committed more, if it can compare with none"
    " although they may be running, if this one has removed log files early on a full disk, or if"
    " the copy would take the store's own disk beyond its cleaning limit.",
    examples="""
        mqadmin backupStore -c conf/dledger/broker-n0.conf -d /backup/monday
        mqadmin backupStore -c conf/dledger/broker-n0.conf -d /backup --keep 7
    """,
)
@CONFIG_FILE
@_backup_option(required=True)
@click.option("--force", is_flag=True, help="Copy the store even if it lacks messages.")
@click.option(
    "--keep", type=click.IntRange(1), metavar="N",
    help="Write a dated folder inside -d. If that succeeds, keep this store's last N there.",
)  # fmt: skip
@JSON_OPTION
def backup_store(
    config_file: Path | None, folder: Path, force: bool, keep: int | None, as_json: bool
) -> None:
    """Copy the files, and check the copy."""
    with reported_errors():
        config, _ = load_config(config_file, {}, os.environ)
        others = [] if force else asyncio.run(committed_elsewhere(config, _report))
        targets = [folder, lock_file(config, folder)] if keep else _with_unfinished(folder)
        become_owner_to_copy([config], targets, output.warn)
        with next_backup(config, folder, keep, _report) if keep else nullcontext(folder) as new:
            backup.back_up(config, new, _report, others, force=force)
        done = "{store} is in {backup}, and every message there is whole."
        _show(config, new, done, as_json=as_json)


@click.command(
    "restoreStore",
    cls=Command,
    help="Fill the empty store of a stopped broker from a backup, or from its group's archive. To"
    " take a group back, restore all its nodes from the same source before you start the first."
    " Stop Java, Go and C++ consumers meanwhile, or they can skip new messages. Users and their"
    " passwords go back too. Run as root, the command switches to the owner of the folder that"
    " gets the store. For a staging copy,"
    " add --other-members, and give its files their own brokerName, dLegerGroup, dLegerPeers,"
    " namesrvAddr and archive.",
    examples="""
        mqadmin restoreStore -c conf/dledger/broker-n0.conf -d /backup/monday
        mqadmin restoreStore -c staging-n0.conf -d /backup/monday --other-members
        mqadmin restoreStore -c conf/dledger/broker-n0.conf --from-archive --fence-old
        mqadmin restoreStore -c conf/dledger/broker-n0.conf --from-archive --until 2025-11-21T09:30
    """,
)
@CONFIG_FILE
@_backup_option(required=False)
@click.option("--from-archive", is_flag=True, help="Restore from the bucket or folder in the file.")
@click.option("--until", help="Only what was stored before this time.")
@click.option("--generation", help="This generation of the archive, if it has several.")
@click.option(
    "--other-members", is_flag=True, help="The restored group has other members or addresses."
)
@click.option("--fence-old", "fences", is_flag=True, help="No rehearsal: fence the old stores.")
@JSON_OPTION
def restore_store(
    config_file: Path | None,
    folder: Path | None,
    from_archive: bool,
    until: str | None,
    generation: str | None,
    other_members: bool,
    fences: bool,
    as_json: bool,
) -> None:
    """Copy the backup, or download a snapshot and the log."""
    if from_archive == (folder is not None):
        raise click.UsageError("Give either -d / --directory or --from-archive.")
    if not from_archive and (until, generation) != (None, None):
        raise click.UsageError("--until and --generation need --from-archive.")
    with reported_errors():
        config, _ = load_config(config_file, {}, os.environ)
        if fences and not config.in_group:
            raise click.UsageError("--fence-old needs the file of a group's node.")
        if other_members and not config.in_group:
            raise click.UsageError("--other-members needs the file of a group's node.")
        if config.authentication_enabled or config.init_authentication_user:
            _report(_USERS_GO_BACK)
        become_owner(config, output.warn)
        if folder is None:
            archive.restore(
                config, until, generation, as_json, other_members=other_members, fences=fences
            )
            return
        backup.restore(config, folder, _report, fences=fences, other_members=other_members)
        _show(config, folder, "{store} has what {backup} has. Start the broker.", as_json=as_json)


@click.command(
    "importStore",
    cls=Command,
    help="Fill the empty store of a group's node from the store of a Java DLedger group. Stop all"
    " nodes of that before. Java's files stay as they are. Import the same folders at all nodes"
    " before you start the first.",
    examples="""
        mqadmin importStore -c conf/dledger/broker-n0.conf -d /java/node0/store
        mqadmin importStore -c broker.conf -d /java/0 -d /java/1 -d /java/2   the most advanced one
    """,
)
@CONFIG_FILE
@click.option(
    "-d",
    "--directory",
    "folders",
    required=True,
    multiple=True,
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    help="storePathRootDir of a Java node; may be repeated.",
)
@JSON_OPTION
def import_store(config_file: Path | None, folders: Sequence[Path], as_json: bool) -> None:
    """Copy the log, and make a snapshot of Java's tables."""
    with reported_errors():
        config, _ = load_config(config_file, {}, os.environ)
        become_owner(config, output.warn)
        asyncio.run(import_java_store(config, folders, _report))
        if as_json:
            output.show_json({"store": str(config.dledger_dir)})
        else:
            output.print_line(
                f"{config.dledger_dir} has every message of the Java group. Import the same at the"
                " other nodes, then start all."
            )


@click.command(
    "exportStore",
    cls=Command,
    help="Write the store of a group's stopped node as one that a Java DLedger group opens. Stop"
    " all nodes before, the leader last. The store stays as it is. Copy the new one to all nodes of"
    " the Java group before you start the first.",
    examples="""
        mqadmin exportStore -c conf/dledger/broker-n0.conf -d /data/java
        mqadmin exportStore -c n0.conf -c n1.conf -c n2.conf -d /data/java   the most advanced one
    """,
)
@click.option(
    "-c",
    "--configFile",
    "config_files",
    required=True,
    multiple=True,
    type=click.Path(path_type=Path),
    help="The broker's file, as for mqbroker -c; may be repeated.",
)
@click.option(
    "-d",
    "--directory",
    "folder",
    required=True,
    type=click.Path(path_type=Path),
    help="New folder, the storePathRootDir of the Java nodes.",
)
@JSON_OPTION
def export_store(config_files: Sequence[Path], folder: Path, as_json: bool) -> None:
    """Copy the log, and write the metadata to Java's tables."""
    with reported_errors():
        configs = [load_config(file, {}, os.environ)[0] for file in config_files]
        become_owner_to_copy(configs, _with_unfinished(folder), output.warn)
        node = write_java_store(configs, folder, _report)
        if as_json:
            output.show_json({"store": str(folder)})
        else:
            output.print_line(
                f"{folder} has every message. Copy it to all nodes of the Java group, and give"
                f" {node.name} there the dLegerSelfId of the node in place of"
                f" {node.name.removeprefix('dledger-')}. Then start them."
            )
