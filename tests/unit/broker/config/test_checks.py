"""Checks of a configuration file: unreadable, unusable, suspicious and conflicting values."""

from pathlib import Path

import pytest

from ledgermq.broker.config.checks import listeners

from .config_files import GROUP, SERVERS, load, read_standalone, short


def warnings_of(tmp_path: Path, text: str) -> list[str]:
    """Warnings about a standalone broker's file that has no problems."""
    reading = read_standalone(tmp_path, text)
    assert reading.problems == []
    return short(tmp_path, reading.warnings)


def problems_of(tmp_path: Path, text: str) -> list[str]:
    return short(tmp_path, read_standalone(tmp_path, text).problems)


# --- characters -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("line", "says"),
    [
        pytest.param("listenPort=109１l", "'１' for '1'. Type the ASCII", id="digit"),  # noqa: RUF001
        pytest.param("deleteWhen=04；16", "full-width character '；'", id="；"),  # noqa: RUF001
        pytest.param("namesrvAddr=a:1，b:1", "full-width character '，'", id="，"),  # noqa: RUF001
        pytest.param("namesrvAddr=a：1", "full-width character '：'", id="："),  # noqa: RUF001
        pytest.param("traceOn=ｔrue", "'ｔ' for 't'", id="letter"),  # noqa: RUF001
        pytest.param("listenPort=10911\u3000x", "'\\u3000' for ' '", id="blank"),
        pytest.param("brokerIP1=10.0.0。1", "'。' for '.'", id="full stop"),
        pytest.param("listenPort=109 11", "'109 11', not a whole number", id="ASCII blank"),
        pytest.param("listenPort=10911 # ours", "give it a line of its own", id="comment"),
        pytest.param("listenPort=10911\t// ours", "give it a line of its own", id="// comment"),
        pytest.param("brokerIP1=10.0.0.1 #mine", "give it a line of its own", id="comment, no gap"),
        pytest.param("fileReservedTime=48小时", "Write digits only. It counts hours", id="unit"),
        pytest.param("brokerIP1=10.0.0.1:10911", "Write 10.0.0.1; listenPort", id="port"),
        pytest.param("brokerIP1=10.0.0.256", "neither an IP address nor", id="no address"),
        pytest.param("bindAddress=10.0.0", "a host name. Write one of this", id="half an address"),
        pytest.param("autoCreateTopicEnable=yes", "Write true", id="yes"),
        pytest.param("flushDiskType=sync", "Write SYNC_FLUSH", id="half a name"),
        pytest.param("brokerRole=", "has no value. Write one", id="no role"),
    ],
)
def test_unreadable_value_explains_the_mistake(tmp_path: Path, line: str, says: str) -> None:
    key = line.partition("=")[0]
    [problem] = problems_of(tmp_path, f"\n{line}\n")
    assert problem.startswith(f"broker.conf:2: {key} ")
    assert says in problem


@pytest.mark.parametrize(
    ("line", "says"),
    [
        pytest.param("brokerName=a，b", "taken as written. It holds full-width", id="name"),  # noqa: RUF001
        pytest.param("storePathRootDir=/s：t", "full-width characters: '：' for ':'", id="path"),  # noqa: RUF001
        pytest.param("abortFile=/s # mine", "A comment cannot follow a value", id="comment"),
        pytest.param("brokerClusterName=C # mine", "A comment cannot follow", id="cluster"),
        pytest.param("brokerClusterName=my cluster", "taken as one name", id="blank"),
        pytest.param("regionId=a;b", "taken as one name", id="list"),
        pytest.param("brokerName=broker-a|broker-b", "It is taken as one name", id="|"),
        pytest.param("brokerName=broker-a (broker-b, broker-c, etc.)", "or a comment?", id="(…)"),
    ],
)
def test_suspicious_text_warns_and_is_used(tmp_path: Path, line: str, says: str) -> None:
    key, _, value = line.partition("=")
    reading = read_standalone(tmp_path, f"\n{line}\n")
    [warning] = short(tmp_path, reading.warnings)
    assert warning.startswith(f"broker.conf:2: {key} is {value!r}, ")
    assert says in warning
    if key == "brokerName":
        assert reading.config.broker_name == value


@pytest.mark.parametrize(
    "line",
    [
        "storePathRootDir=/数据/a 存储",
        "storePathRootDir=/a#b",
        "brokerName=经纪人-1",
        "brokerName=broker.a_1",
    ],
)
def test_accepts_text_without_warning(tmp_path: Path, line: str) -> None:
    assert warnings_of(tmp_path, line) == []


def test_reports_malformed_lines_with_the_other_problems(tmp_path: Path) -> None:
    text = "listenPort＝10911\nbrokerRole=X\n= 1\n"  # noqa: RUF001
    found = problems_of(tmp_path, text)
    assert [p.partition(" ")[0] for p in found] == [
        "broker.conf:1:",
        "broker.conf:3:",
        "broker.conf:2:",
    ]
    assert found[0].endswith("has no '='; ＝ is none. Write listenPort=10911")  # noqa: RUF001


# --- values that upstream accepts -------------------------------------------------------------


@pytest.mark.parametrize(
    ("line", "used"),
    [
        pytest.param("diskMaxUsedSpaceRatio=99", "the maximum, 95,", id="percent"),
        pytest.param("registerNameServerPeriod=5000", "the minimum, 10000,", id="period"),
        pytest.param(
            "maxMessageSize=99999999999", "the maximum, 15728640,", id="beyond Java's int"
        ),
    ],
)
def test_number_outside_its_limits_is_replaced(tmp_path: Path, line: str, used: str) -> None:
    [warning] = warnings_of(tmp_path, line)
    assert warning == f"broker.conf:1: {line.replace('=', ' is ')}; {used} is used"


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        pytest.param("brokerIP1=0.0.0.0", "probably 10.0.0.7", id="any address"),
        pytest.param("brokerIP1=[::]", "probably 10.0.0.7", id="any IPv6 address"),
        pytest.param("enableDLedgerCommitLog=true", "Write enableDLegerCommitLog", id="a group"),
        pytest.param('brokerName="broker-a"', "Write broker-a", id="quotes"),
        pytest.param("namesrvAddr=tcp://a:1", "the host 'tcp://a'", id="URL"),
        pytest.param("namesrvAddr=a:1;fd00::2", "the host 'fd00:'", id="IPv6 without a port"),
    ],
)
def test_unusable_value_is_refused_unless_a_store_exists(
    tmp_path: Path, line: str, meant: str
) -> None:
    text = f"{line}\nstorePathRootDir={tmp_path}/store"
    [problem] = problems_of(tmp_path, text)
    assert problem.startswith(f"broker.conf:1: {line.partition('=')[0]} ")
    assert meant in problem
    (tmp_path / "store").mkdir()
    (tmp_path / "store" / "lock").touch()
    assert problem in warnings_of(tmp_path, text)


def test_variables_in_a_path_are_replaced_unless_that_name_is_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DATA", "/data")
    monkeypatch.setenv("HOME", "/mq")

    def root(value: str) -> str:
        return str(
            read_standalone(tmp_path, f"storePathRootDir={value}").config.store_path_root_dir
        )

    assert root("$DATA/a") == root("${DATA}/a") == "/data/a"
    assert root("${user.home}/a") == "/mq/a"
    for value in ("$NO_SUCH/a", "~nobody-here/a"):
        [problem] = problems_of(tmp_path, f"storePathRootDir={value}")
        assert problem.startswith(f"broker.conf:1: storePathRootDir is {value}, ")
    # A store in a folder with the variable in its name stays in use.
    for name in ("$DATA", "$NO_SUCH"):
        (tmp_path / name / "a").mkdir(parents=True)
        assert root(f"{name}/a") == f"{name}/a"
        [warning] = warnings_of(tmp_path, f"storePathRootDir={name}/a")
        assert warning.endswith(f"from every working directory: {name}/a")


def test_hosts_may_be_names_and_ipv6_addresses(tmp_path: Path) -> None:
    config = read_standalone(tmp_path, "brokerIP1=my-container\nlistenPort=１０９１１").config  # noqa: RUF001
    assert config.address == "my-container:10911"
    text = "brokerIP1=[FD00::2]\nbindAddress=::1\nnamesrvAddr=fd00::2:9876; [fd00::3]:9876"
    config = read_standalone(tmp_path, text).config
    assert (config.address, config.bind_address) == ("[fd00::2]:10911", "::1")
    assert config.namesrv_addr == ("fd00::2:9876", "[fd00::3]:9876")


# --- units ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "says"),
    [
        pytest.param("fileReservedTime=7", "7 is 7 hours, less than a day. For 7 days write 168",
                     id="few"),
        pytest.param("# keep 48 days\nfileReservedTime=48",
                     "48 is 2 days. For 48 days write 1152", id="days in the comment"),
        pytest.param("# 文件保留时间 48天\nfileReservedTime=48",
                     "48 is 2 days. For 48 days write 1152", id="天"),
        pytest.param("# one\n# 30 DAYS\n#\nfileReservedTime=30",
                     "30 is 1.25 days. For 30 days write 720", id="comment of several lines"),
    ],
)  # fmt: skip
def test_warns_when_hours_were_probably_meant_as_days(tmp_path: Path, text: str, says: str) -> None:
    line = text.count("\n") + 1
    [warning] = warnings_of(tmp_path, text)
    assert warning == f"broker.conf:{line}: fileReservedTime counts hours: {says}"


@pytest.mark.parametrize(
    "text",
    [
        "fileReservedTime=48",
        "fileReservedTime=24",
        "# 文件保留时间，默认 48 小时\nfileReservedTime=48",  # noqa: RUF001
        "# 48 hours\nfileReservedTime=48",
        "# 7 days\n\nfileReservedTime=72",
        "# 7 days\ndeleteWhen=04\nfileReservedTime=72",
        "",
    ],
)
def test_accepts_hours_without_warning(tmp_path: Path, text: str) -> None:
    assert warnings_of(tmp_path, text) == []


def test_warns_when_queue_file_size_was_probably_meant_as_entries(tmp_path: Path) -> None:
    assert warnings_of(tmp_path, "mapedFileSizeConsumeQueue=300000") == [
        "broker.conf:1: mapedFileSizeConsumeQueue counts bytes: 300000 is 15,000 entries of 20"
        " bytes, not 300,000. For 300,000 entries write 6000000"
    ]
    assert warnings_of(tmp_path, "mapedFileSizeConsumeQueue=6000000") == []


# --- ports ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "says"),
    [
        pytest.param("listenPort=10911\nhaListenPort=10911",
                     "listenPort is 10911, the port of haListenPort (broker.conf:2)", id="HA"),
        pytest.param("listenPort=10911\nhaListenPort=10909",
                     "listenPort - 2 (VIP) is 10909, the port of haListenPort", id="VIP and HA"),
        pytest.param("listenPort=9878\nnamesrvAddr=localhost:9876",
                     "listenPort - 2 (VIP) is 9876, the port of the name server", id="name server"),
        pytest.param("listenPort=9876\nnamesrvAddr=10.0.0.7:9876",
                     "listenPort is 9876, the port of the name server", id="at this address"),
    ],
)  # fmt: skip
def test_refuses_ports_that_two_keys_use(tmp_path: Path, text: str, says: str) -> None:
    [problem] = problems_of(tmp_path, text)
    assert problem.startswith(f"broker.conf:1: {says}")
    assert problem.endswith("Change one of them")


def test_refuses_the_port_of_a_name_server_at_the_bind_address(tmp_path: Path) -> None:
    text = "listenPort=9876\nbindAddress=10.0.0.9\nbrokerIP1=10.0.0.8\nnamesrvAddr=10.0.0.9:9876"
    [problem] = problems_of(tmp_path, text)
    assert "listenPort is 9876, the port of the name server 10.0.0.9:9876" in problem


@pytest.mark.parametrize(
    "text",
    [
        pytest.param("bindAddress=127.0.0.1\nbrokerIP1=10.0.0.8", id="different"),
        pytest.param("bindAddress=10.0.0.7", id="the same"),
        pytest.param("bindAddress=0.0.0.0", id="all"),
    ],
)
def test_accepts_any_bind_address_without_warning(tmp_path: Path, text: str) -> None:
    assert warnings_of(tmp_path, text) == []


def test_name_server_on_another_machine_may_have_the_same_port(tmp_path: Path) -> None:
    assert problems_of(tmp_path, "listenPort=9876\nnamesrvAddr=10.0.0.8:9876") == []


def test_listeners_of_each_kind_of_broker(tmp_path: Path) -> None:
    standalone = read_standalone(tmp_path, "listenPort=20911").config
    assert sorted(port for _, port in listeners(standalone).values()) == [20909, 20911, 20912]
    slave = read_standalone(tmp_path, "listenPort=20911\nbrokerRole=SLAVE\nbrokerId=1").config
    assert sorted(port for _, port in listeners(slave).values()) == [20909, 20911]
    group, _ = load(tmp_path, "listenPort=20911\nhaListenPort=20911", SERVERS)
    assert sorted(port for _, port in listeners(group).values()) == [20909, 20911, 40911]


def test_refuses_the_port_of_another_peer_on_the_same_host(tmp_path: Path) -> None:
    text = "listenPort=40912\n" + "".join(f"{k}={v}\n" for k, v in GROUP.items())
    [problem] = problems_of(tmp_path, text)
    assert "listenPort is 40912, the port that dLegerPeers gives n1 (broker.conf:4)" in problem
