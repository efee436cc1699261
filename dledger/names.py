"""The words in which the log advises its user. Each owner of a log has its own settings."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from ledgermq.base.net.tls.names import TlsNames

# The group of every `Node`. No broker's group has this name, so the two refuse each other.
NODE_GROUP: Final = "ledgermq.dledger.Node"
_NODE_TLS: Final = TlsNames(
    mode="the argument tls",
    authorities="ca_file",
    certificate="cert_file",
    key="key_file",
    files={
        "tls.server.certPath": "cert_file",
        "tls.server.keyPath": "key_file",
        "tls.server.trustCertPath": "ca_file",
    },
    tls_only=". Open all nodes with tls",
    needs_certificate="",
    locked_key="key_file has a password: {file}. Remove it: openssl pkey",
)


@dataclass(frozen=True, slots=True)
class Names:
    """Settings and commands for errors, the status and log records; by default those of a `Node`.

    Attributes:
        entries: what the log holds.
        program: where the settings are written.
        peers_value: takes the address of each member; returns the value of `peers`.
        recover: lets the group continue with this node's log; `recover_start` is the whole start.
        force: with `recover`, even if another log is longer.
        set_aside: with `recover`, even if intact entries are behind the damage.
        without_secret: further advice for a node that has no secret.
        permissive: lets nodes take part that do not prove who they are.
        list_fenced: like the other fields that are "" here, advice that ends a sentence.
    """

    entries: str = "entries"
    program: str = "program"
    group: str = "group"
    self_id: str = "name"
    peers: str = "peers"
    peers_value: Callable[[Mapping[str, str]], str] = repr
    folder: str = "folder"
    data_folder: str = "folder"
    file_bytes: str = "file_bytes"
    election_timeout: str = "election_timeout"
    secret_file: str = "secret_file"
    without_secret: str = ""
    needs_certificate: str = "cert_file"
    permissive: str = "not enforced"
    recover: str = "recover=True"
    recover_start: str = "recover=True"
    recover_help: str = "the argument recover"
    force: str = "pass recover='force'"
    set_aside: str = "recover='force'"
    add_member: str = "add_member()"
    remove_member: str = "remove_member()"
    replace_member: str = "add_member(replaces=…)"
    unfence: str = "rename its file fenced-… to unfenced-…"
    find_two_groups: str = "Check whether two groups run"
    restore: str = "Restore"
    list_fenced: str = ""
    staging: str = ""
    tls: TlsNames = _NODE_TLS

    @property
    def refill(self) -> str:
        """The next step for a node that cannot use its store. It never asks to remove one."""
        return (
            f"Keep this store, because it may have the only copy of acknowledged {self.entries}. If"
            f" the other nodes have a leader and all {self.entries}, start this node with another"
            f" {self.folder}, and the leader fills it"
        )


NODE_NAMES: Final = Names()
