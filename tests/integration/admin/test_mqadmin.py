"""The command line: help, version, invalid input, unreachable servers."""

import asyncio
import os
import signal
import subprocess
import sys

import psutil
import pytest

from ledgermq import __version__
from ledgermq.admin import mqadmin as module
from ledgermq.remoting.bodies.stats import MessageQueue, TopicOffset, TopicStatsTable
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import response
from tests.support import free_ports, until

from .conftest import CLUSTER, GROUP, mqadmin

SUBCOMMANDS = sorted(module._COMMANDS)


async def test_prints_the_version():
    result = await mqadmin("--version")

    assert (result.code, result.out) == (0, f"ledgermq {__version__}\n")


@pytest.mark.parametrize("arguments", [["--help"], ["-h"], ["help"]])
async def test_help_lists_every_subcommand_with_examples(arguments):
    result = await mqadmin(*arguments)

    assert result.code == 0
    for name in SUBCOMMANDS:
        assert f"\n  {name} " in result.out
    assert "mqadmin clusterList -n 127.0.0.1:9876" in result.out


@pytest.mark.parametrize("name", [n for n in SUBCOMMANDS if n != "completion"])
async def test_help_of_every_subcommand_has_examples(name):
    by_flag, by_word = await mqadmin(name, "-h"), await mqadmin("help", name)

    assert by_flag.code == by_word.code == 0
    assert by_flag.out == by_word.out
    examples = by_flag.out.partition("Examples:\n")[2]
    # Those of backups work on a broker's files.
    works_on_files = name.endswith(("Store", "Archive"))
    assert f"mqadmin {name} {'-c conf/' if works_on_files else '-n 127.0.0.1:9876'}" in examples
    assert works_on_files or "-n, --namesrvAddr" in by_flag.out
    assert "--json" in by_flag.out


@pytest.mark.parametrize("name", SUBCOMMANDS)
async def test_subcommands_ignore_case(name):
    for typed in (name.lower(), name.upper()):
        by_flag, by_word = await mqadmin(typed, "-h"), await mqadmin("help", typed)

        assert by_flag.code == by_word.code == 0, by_flag.err
        assert by_flag.out == by_word.out
        assert by_flag.out.startswith(f"Usage: mqadmin {name} ")


async def test_the_alias_of_rocketmqs_guide_to_accounts():
    by_alias = await mqadmin("deleteAccessConfig", "-h")
    by_name = await mqadmin("deleteAclConfig", "-h")

    assert by_alias.out == by_name.out


@pytest.mark.parametrize("name", ["cleanExpiredCQ", "cleanUnusedTopic", "deleteExpiredCommitLog"])
async def test_the_long_spelling_of_a_cluster_in_commands_that_clean(name):
    assert "--cluster " in (await mqadmin(name, "-h")).out.replace("--cluster,", "--cluster ")


@pytest.mark.parametrize("arguments", [["clusterLst"], ["help", "clusterLst"]])
async def test_unknown_subcommand_gets_a_suggestion_and_the_list(arguments):
    result = await mqadmin(*arguments)

    assert result.code == 2
    assert "there is no subcommand clusterLst. Did you mean clusterList?" in result.err
    assert f"Subcommands: {', '.join(SUBCOMMANDS)}" in result.err


@pytest.mark.parametrize(
    ("name", "instead"),
    [
        ("startMonitoring", "doctor"),
        ("exportmetrics", "brokerStatus"),
        ("updateStaticTopic", "updateTopic"),
        ("electMaster", "transferLeader"),
    ],
)
async def test_subcommand_that_only_upstream_has_names_another(name, instead):
    result = await mqadmin(name, "-t", "T")

    assert result.code == 2
    reason = result.err.partition("Subcommands:")[0]
    assert f"there is no subcommand {name}. " in reason
    assert instead in reason
    assert "Did you mean" not in reason


async def test_unknown_subcommand_without_a_match_gets_only_the_list():
    result = await mqadmin("zzz")

    assert result.code == 2
    assert "there is no subcommand zzz.\nSubcommands: " in result.err


async def test_ignores_extra_words_with_a_warning(name_server, broker):
    """-c is a switch here; users give it a cluster name, as with other subcommands."""
    result = await mqadmin("topicList", "-n", name_server, "-c", CLUSTER)

    assert result.code == 0
    assert result.lines[1].split() == [CLUSTER, "T"]
    assert f"'{CLUSTER}' belongs to no option of topicList and has no effect" in result.err


@pytest.mark.parametrize("line", ["sendMessage -p hello world", "updateTopic -c c d"])
async def test_modifying_commands_refuse_extra_words(name_server, broker, line):
    result = await mqadmin(*line.split(), "-t", "T", "-n", name_server)

    assert result.code == 2
    assert f"unexpected extra argument ({line.split()[-1]})" in result.err
    assert broker.asked == []


async def test_long_options_may_have_a_single_dash(name_server, broker):
    result = await mqadmin("topicRoute", "-topic", "T", "-namesrvAddr", name_server)

    assert result.code == 0, result.err
    assert [b["brokerName"] for b in result.json["brokerDatas"]] == [GROUP]


async def test_long_options_may_be_shortened(name_server, broker):
    result = await mqadmin("topicRoute", "--top", "T", f"--namesrv={name_server}")
    unclear = await mqadmin("resetOffsetByTime", "--t", "T", "-g", "cg")

    assert (result.code, result.json["queueDatas"][0]["brokerName"]) == (0, GROUP), result.err
    assert (unclear.code, "No such option" in unclear.err) == (2, True), unclear.err


async def test_option_values_may_look_like_option_names(name_server, broker):
    broker.answers[Code.SEND_MESSAGE_V2] = lambda _: response(13, "not taken")

    await mqadmin("sendMessage", "-n", name_server, "-t", "T", "-p", "-topic")

    assert [command.body for command in broker.asked] == [b"-topic"]


async def test_body_from_a_gbk_terminal_is_sent_as_typed(name_server, broker):
    broker.answers[Code.SEND_MESSAGE_V2] = lambda _: response(13, "not taken")
    typed = "你好".encode("gbk")

    await mqadmin("sendMessage", "-n", name_server, "-t", "T", "-p", os.fsdecode(typed))

    assert [command.body for command in broker.asked] == [typed]


@pytest.mark.parametrize("command", ["topicRoute", "topicStatus", "updateTopic -c RaftCluster"])
async def test_name_from_a_gbk_terminal_is_refused(name_server, broker, command):
    name = os.fsdecode("你好".encode("gbk"))

    result = await mqadmin(*command.split(), "-n", name_server, "-t", name)

    assert result.code == 1
    assert "is not valid UTF-8\n  Set the terminal to UTF-8" in result.err


async def test_default_name_server(monkeypatch):
    address = f"localhost:{free_ports(1)[0]}"
    monkeypatch.setattr("ledgermq.admin.command.DEFAULT_ADDRESS", address)

    result = await mqadmin("clusterList")

    assert result.code == 1
    assert address in result.err


async def test_missing_name_server_shows_the_next_step():
    result = await mqadmin("clusterList", "-n", ";")

    assert result.code == 1
    assert "no name server in -n or NAMESRV_ADDR" in result.err


async def test_rejects_a_name_server_without_port():
    result = await mqadmin("clusterList", "-n", "h:9876;h2")

    assert result.code == 1
    assert "-n or NAMESRV_ADDR holds 'h2', not host:port" in result.err
    assert "Write it like '10.0.0.1:9876;10.0.0.2:9876'" in result.err


async def test_reports_an_unreachable_name_server():
    [port] = free_ports(1)

    result = await mqadmin("clusterList", "-n", f"127.0.0.1:{port}")

    assert result.code == 1
    assert result.out == ""
    assert f"no name server can be reached: connect to 127.0.0.1:{port} failed" in result.err
    assert "Start a cluster with `ledgermq start`" in result.err


async def test_reads_the_name_server_from_the_environment(name_server):
    result = await mqadmin("topicList", "--json", env={"NAMESRV_ADDR": name_server})

    assert (result.code, result.json) == (0, [])


@pytest.mark.parametrize("quote", ["", "'", '"'])
async def test_accepts_a_quoted_list_with_a_dead_name_server(name_server, broker, quote):
    [dead] = free_ports(1)

    result = await mqadmin("topicList", "-n", f"{quote}127.0.0.1:{dead}; {name_server};{quote}")

    assert (result.code, result.lines) == (0, ["T"]), result.err


async def test_reports_a_refusal_of_the_name_server(name_server, broker):
    broker.answers = {}

    result = await mqadmin("topicStatus", "-t", "T", "-n", name_server)

    assert result.code == 1
    assert f"the broker {broker.address} refused: CODE: 3  DESC: no answer" in result.err


def test_start_loads_neither_rich_nor_other_commands():
    code = (
        "import sys; from ledgermq.admin import mqadmin;"
        "mqadmin.cli.get_command(None, 'clusterList');"
        "print([m for m in ('rich', 'ledgermq.admin.commands.topic',"
        " 'ledgermq.process.daemon', 'ledgermq.client.admin.admin') if m in sys.modules])"
    )

    shown = subprocess.run(
        [sys.executable, "-c", code], check=True, capture_output=True, text=True, timeout=60
    )

    assert shown.stdout == "[]\n"


async def test_watch_repeats_a_table_until_it_is_interrupted(name_server, broker):
    command = [sys.executable, "-m", "ledgermq.admin.mqadmin", "topicStatus", "-t", "T"]
    process = await asyncio.create_subprocess_exec(
        *command, "-n", name_server, "--watch", "0.1", stdout=subprocess.PIPE
    )
    broker.answers[Code.GET_TOPIC_STATS_INFO] = lambda _: response(0)
    try:
        for _ in range(2):
            line = await asyncio.wait_for(process.stdout.readline(), 30)
            assert line.startswith(b"#Broker Name")
    finally:
        process.send_signal(signal.SIGINT)
        assert await process.wait() == 0


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("typed", "codes"), [("n", []), ("Ctrl-C", []), ("y", [Code.DELETE_TOPIC_IN_BROKER])]
)
async def test_deleting_asks_on_a_terminal_after_the_preview(name_server, broker, typed, codes):
    queue = MessageQueue(topic="T", broker_name="RaftNode00", queue_id=0)
    stats = TopicStatsTable(offset_table={queue: TopicOffset(max_offset=1200)})
    broker.answers[Code.GET_TOPIC_STATS_INFO] = lambda _: response(0, body=stats.encode())
    broker.answers[Code.DELETE_TOPIC_IN_BROKER] = lambda _: response(0)
    operator, terminal = os.openpty()
    command = [sys.executable, "-m", "ledgermq.admin.mqadmin", "deleteTopic", "-t", "T"]
    process = await asyncio.create_subprocess_exec(
        *command, "-c", CLUSTER, "-n", name_server, stdin=terminal, stderr=subprocess.PIPE
    )

    before = (await process.stderr.readuntil(b" [y/N]")).removesuffix(b" [y/N]")
    if typed == "Ctrl-C":
        # Python misses a signal that arrives between the prompt and its read.
        await until(lambda: psutil.Process(process.pid).status() == psutil.STATUS_SLEEPING)
        process.send_signal(signal.SIGINT)
    else:
        os.write(operator, f"{typed}\n".encode())
    await asyncio.wait_for(process.communicate(), 30)

    os.close(operator)
    os.close(terminal)
    assert b"this deletes 1,200 stored messages of T" in before
    assert before.endswith(b"Delete the topics T of the cluster RaftCluster with their messages?")
    assert [c.code for c in broker.asked if "DELETE" in Code(c.code).name] == codes
    assert process.returncode == (0 if codes else 1)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("line", "expected"),
    [("mqadmin topicS", "topicStatus"), ("mqadmin topicStatus --wa", "--watch")],
)
def test_shells_complete_subcommands_and_options(line, expected):
    script = subprocess.run(
        [sys.executable, "-m", "ledgermq.admin.mqadmin", "completion", "bash"],
        check=True, capture_output=True, text=True, timeout=60,
    )  # fmt: skip
    asked = {"_MQADMIN_COMPLETE": "bash_complete", "COMP_WORDS": line}
    shown = subprocess.run(
        [sys.executable, "-m", "ledgermq.admin.mqadmin"],
        env={**os.environ, **asked, "COMP_CWORD": str(len(line.split()) - 1)},
        check=False, capture_output=True, text=True, timeout=60,
    )  # fmt: skip

    assert "_MQADMIN_COMPLETE=bash_complete" in script.stdout
    assert shown.stdout.split() == [f"plain,{expected}"]
