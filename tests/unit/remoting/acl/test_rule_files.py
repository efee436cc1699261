"""plain_acl.yml on the disk: where it is found, mistakes, changes."""

import os
import shutil
from pathlib import Path

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.remoting.acl import rule_files
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.credentials import find_credentials
from ledgermq.remoting.acl.rule_files import RuleFiles, find_folder
from ledgermq.remoting.acl.rules import Rule
from tests.support.access import ADMIN, APP, RULES, write_rules

SECOND = "accounts:\n- accessKey: second1\n  secretKey: 0123456\n  admin: on\n"


def test_upstreams_place_comes_first_then_that_of_the_configuration(tmp_path: Path) -> None:
    home, conf = tmp_path / "home", tmp_path / "etc" / "broker.conf"
    assert find_folder(conf, str(home)) is None
    write_rules(conf.parent)
    assert find_folder(conf, str(home)) == conf.parent
    (home / "conf" / "acl").mkdir(parents=True)
    (home / "conf" / "acl" / "team.yml").write_text(SECOND)
    assert find_folder(conf, str(home)) == home / "conf"


def test_the_folder_acl_has_more_accounts(tmp_path: Path) -> None:
    write_rules(tmp_path)
    (tmp_path / "acl" / "teams").mkdir(parents=True)
    (tmp_path / "acl" / "teams" / "a.yaml").write_text(
        SECOND + "globalWhiteRemoteAddresses: [10.*]"
    )
    rules = RuleFiles(tmp_path).rules
    assert set(rules.accounts) == {"operator", "orders-app", "reader1", "second1"}
    assert rules.accounts["second1"].credentials.secret_key == "0123456"  # no octal number
    assert "10.1.2.3" in rules.white


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("accounts:\n- accessKey: a\n   b: c", r"plain_acl.yml:\d: not valid YAML"),
        ("accounts: [secret-of-mine", "not valid YAML"),
        ("secretKey: *secret-of-mine", "undefined alias. Put a value with special characters in"),
        ("secretKey: !secret!of-mine", "undefined tag handle. Put"),
        ("\x00\x01", "plain_acl.yml:1: this line is not UTF-8"),
        ("\x01", "not valid YAML"),
        ("just text", "name: value"),
        ("accounts: text", "accounts: each account begins with"),
        ("globalWhiteRemoteAddresses: [office]", "'office' is no address"),
        (SECOND + "  topicPerm: [Orders=PUB]", "second1: topicPerm is no line of an account"),
        (RULES.replace("=SUB", "=READ"), "account 'orders-app': 'READ'"),
        ("", "no account and no white address"),
    ],
)
def test_a_mistake_keeps_the_last_good_rules(
    tmp_path: Path, text: str, problem: str, caplog: pytest.LogCaptureFixture
) -> None:
    write_rules(tmp_path)
    files = RuleFiles(tmp_path)
    good = files.rules
    write_rules(tmp_path, text)
    assert not files.reload()
    assert files.rules is good
    assert "secret" not in caplog.text.replace("secretKey", "")
    with pytest.raises(CallerError, match=problem):
        RuleFiles(tmp_path)
    write_rules(tmp_path, RULES + SECOND.removeprefix("accounts:\n").replace("- ", "  - ", 1))
    write_rules(tmp_path, SECOND)
    assert files.reload()
    assert set(files.rules.accounts) == {"second1"}


def test_a_folder_that_cannot_be_listed_keeps_its_accounts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(folder: Path) -> None:
        raise PermissionError(13, "Permission denied", str(folder))

    write_rules(tmp_path)
    more = write_rules(tmp_path / "acl", SECOND).parent
    files = RuleFiles(tmp_path)
    with monkeypatch.context() as unreadable:
        unreadable.setattr(os, "scandir", refuse)
        write_rules(tmp_path, RULES + "\n")
        assert not files.reload()
    assert str(more) in files.problem
    shutil.rmtree(more)
    write_rules(tmp_path)
    assert files.reload()
    assert "second1" not in files.rules.accounts


def test_a_configmap_is_read_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The kubelet mounts its files as links into a hidden folder, which it replaces as a whole."""
    folder = tmp_path / "acl"
    write_rules(folder / "..2026_01_01", RULES)
    (folder / "..data").symlink_to("..2026_01_01")
    (folder / "plain_acl.yml").symlink_to("..data/plain_acl.yml")
    files = RuleFiles(tmp_path)
    assert list(files.versions()) == [str(folder / "plain_acl.yml")]
    assert caplog.text == ""
    write_rules(folder / "..2026_01_02", SECOND)
    (folder / "new").symlink_to("..2026_01_02")
    (folder / "new").replace(folder / "..data")
    assert files.reload()
    assert set(files.rules.accounts) == {"second1"}


def test_rules_without_an_administrator_are_used_with_a_warning(tmp_path: Path) -> None:
    """As by RocketMQ: its brokers do not sign."""
    conf = write_rules(tmp_path, RULES.replace("admin: true", "admin: false"))
    access = Access.read(conf, enabled=True)
    [warning] = access.warnings("127.0.0.1", 1)
    assert "no account has `admin: true`" in warning
    assert access.rules.any_account == ADMIN


def test_a_folder_that_this_user_may_not_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For example because /etc/profile sets the ROCKETMQ_HOME of another user."""

    def refuse(folder: Path) -> list[Path]:
        raise PermissionError(13, "Permission denied", str(folder))

    monkeypatch.setattr(rule_files, "files_in", refuse)
    assert Access.read(tmp_path / "broker.conf", enabled=False).rules.node is None
    with pytest.raises(CallerError, match=r"Permission denied\. Let the user of this process"):
        Access.read(tmp_path / "broker.conf", enabled=True)


def test_another_file_with_accounts_is_not_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    conf = write_rules(tmp_path)
    monkeypatch.setenv("rocketmq.acl.plain.file", "conf/mine.yml")
    with pytest.raises(CallerError, match="is not obeyed"):
        Access.read(conf, enabled=True)


def test_operators_change_accounts(tmp_path: Path) -> None:
    write_rules(tmp_path)
    files = RuleFiles(tmp_path)
    files.put_account({"accessKey": "newcomer", "secretKey": "new-secret", "admin": False})
    files.put_account({"accessKey": APP.access_key, "topicPerms": ["Orders=SUB"]})
    files.delete_account("reader1")
    files.delete_account("reader1")
    again = RuleFiles(tmp_path)
    for found in (files.rules, again.rules):
        assert list(found.accounts) == ["operator", "orders-app", "newcomer"]
        assert found.accounts["orders-app"].credentials == APP
        policy = found.accounts["orders-app"].policy
        assert policy is not None
        assert policy.rules == [Rule("Topic:Orders", ["Sub"]), Rule("Group:orders", ["Sub"])]
    assert not files.reload()
    (version,) = files.versions().values()
    assert version["counter"] == 4
    _, accounts = files.export()
    assert [a["secretKey"] for a in accounts] == ["******"] * 3
    assert (tmp_path / "plain_acl.yml").read_text().count("admin: true") == 1


def test_a_change_that_would_lock_everybody_out_is_refused(tmp_path: Path) -> None:
    write_rules(tmp_path)
    files = RuleFiles(tmp_path)
    before = (tmp_path / "plain_acl.yml").read_bytes()
    other = tmp_path / "other.yml"
    other.write_text("name: value\n")
    for change in (
        lambda: files.delete_account(ADMIN.access_key),
        lambda: files.put_account({"accessKey": "newcomer"}),
        lambda: files.set_white(["office"], ""),
        lambda: files.set_white(["10.0.0.1"], str(other)),
        lambda: files.set_white(["10.0.0.1"], str(other.with_name("new.yml"))),
    ):
        with pytest.raises(CallerError):
            change()
    assert (tmp_path / "plain_acl.yml").read_bytes() == before
    assert other.read_text() == "name: value\n"
    assert len(files.rules.accounts) == 3


def test_new_files_are_for_their_owner_only(tmp_path: Path) -> None:
    (tmp_path / "acl").mkdir()
    (tmp_path / "acl" / "team.yml").write_text(SECOND)
    RuleFiles(tmp_path).put_account({"accessKey": "newcomer", "secretKey": "new-secret"})
    assert (tmp_path / "plain_acl.yml").stat().st_mode & 0o777 == 0o600


def test_a_server_without_access_control_signs_all_the_same(tmp_path: Path) -> None:
    """So all nodes can sign before the first one checks."""
    conf = write_rules(tmp_path / "good")
    assert Access.read(conf, enabled=False).rules.node == ADMIN
    assert Access.read(write_rules(tmp_path / "bad", "nonsense"), enabled=False).rules.node is None
    with pytest.raises(CallerError, match=r"plain_acl.yml does not exist. Write it"):
        Access.read(tmp_path / "none" / "broker.conf", enabled=True)


def test_a_start_warns_about_open_ports_and_known_secrets(tmp_path: Path) -> None:
    assert "set up accounts" in Access().warnings("0.0.0.0", 10911)[0]
    assert Access().warnings("127.0.0.1", 10911) == []
    conf = write_rules(tmp_path, RULES.replace(APP.secret_key, "12345678"))
    (warning,) = Access.read(conf, enabled=True).warnings("0.0.0.0", 10911)
    assert "orders-app" in warning
    assert "12345678" not in warning


def test_keys_of_a_client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Arguments, then the environment, then the file of mqadmin."""
    for name in [name for name in os.environ if name.startswith(("LEDGERMQ_", "ROCKETMQ_"))]:
        monkeypatch.delenv(name)
    assert find_credentials() is None
    (tmp_path / "conf").mkdir()
    tools = tmp_path / "conf" / "tools.yml"
    tools.write_text("accessKey: from-tools\nsecretKey: 12345678\n")
    monkeypatch.setenv("ROCKETMQ_HOME", str(tmp_path))
    found = find_credentials()
    assert found is not None
    assert (found.access_key, found.secret_key) == ("from-tools", "12345678")
    monkeypatch.setenv("LEDGERMQ_KEY_FILE", str(tmp_path / "missing.yml"))
    with pytest.raises(CallerError, match=r"missing.yml: cannot be read"):
        find_credentials()
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", "from-environment")
    with pytest.raises(CallerError, match="one of the two is missing"):
        find_credentials()
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", "s")
    assert getattr(find_credentials(), "access_key", "") == "from-environment"
    assert getattr(find_credentials("given", "s"), "access_key", "") == "given"
