"""`mqadmin createProfile`: all that a program needs to connect. Upstream has no such command."""

import json
import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.base.net.addresses import is_ip, join_address, split_address
from ledgermq.client import profile
from ledgermq.client.connection.encryption import encryption
from ledgermq.client.errors import AdminError
from ledgermq.client.outgoing import check_group, check_topic
from ledgermq.client.profile import Profile
from ledgermq.client.sources import Sources
from ledgermq.remoting.acl.rules import Rule

# It is also the name of a file, and gRPC clients cannot sign with some other characters.
_USER_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}")
_TOPIC_ACTIONS, _GROUP_ACTIONS = ("Pub", "Sub", "Get", "Create"), ("Sub", "Get", "Create")
_CA = "tls.client.trustCertPath"
_GRPC_PORT = 8081


def _user_name(_ctx: click.Context, _option: click.Parameter, name: str) -> str:
    if not _USER_NAME.fullmatch(name):
        raise click.BadParameter("use up to 64 letters, digits and the characters _ . @ -")
    return name


def _names(_ctx: click.Context, _option: click.Parameter, texts: Sequence[str]) -> list[str]:
    return [*dict.fromkeys(name.strip() for text in texts for name in text.split(","))]


@subcommand(
    "createProfile",
    help_text=(
        "Create a program's user with the rights to its topics and consumer groups, write its"
        " profile, and print the settings for Java and gRPC clients. The user may create them, send"
        " and consume. Repeat the command to add further ones."
    ),
    examples="""
        mqadmin createProfile -n 127.0.0.1:9876 -u shop -t Orders -g stock
        mqadmin createProfile -n 127.0.0.1:9876 -u billing -t 'Invoices*,Payments' -g billing
    """,
    modifies=True,
)
@click.option("-u", "--username", "name", required=True, callback=_user_name, help="Its name.")
@click.option(
    "-t", "--topic", "topics", required=True, multiple=True, callback=_names,
    help="Its topics, joined by commas; a name that ends with * is a prefix.",
)  # fmt: skip
@click.option(
    "-g", "--group", "groups", multiple=True, callback=_names, help="Its consumer groups, likewise."
)
@click.option("-c", "--clusterName", "cluster", help="The cluster, if there are several.")
@click.option(
    "-o", "--output", "path", type=click.Path(dir_okay=False, path_type=Path),
    help="The profile. Default: NAME.profile beside your own profile, else in this folder.",
)  # fmt: skip
async def create_profile(
    common: CommonOptions,
    name: str,
    topics: list[str],
    groups: list[str],
    cluster: str | None,
    path: Path | None,
) -> None:
    """Write the profile first, so that a failure leaves no user with an unknown password."""
    for names, check in ((topics, check_topic), (groups, check_group)):
        for each in names:
            if each != "*":
                check(each.removesuffix("*"))
    rules = [Rule(f"Topic:{topic}", _TOPIC_ACTIONS) for topic in topics]
    rules += [Rule(f"Group:{group}", _GROUP_ACTIONS) for group in groups]
    own = Sources().profile()
    path = (path or (own.path.parent if own else Path()) / f"{name}.profile").absolute()
    async with common.admin() as admin:
        users = await admin.users(cluster=cluster)
        if name in users and (users[name].is_super or not path.exists()):
            raise AdminError(
                f"the user {name} exists already",
                "Choose another name, or give a Normal user's existing profile with -o",
            )
        made = _existing(path, name) if path.exists() else _written(path, name, common, own)
        assert made.keys
        await admin.create_user(name, made.keys.secret_key, cluster=cluster)
        await admin.set_rules(name, rules, cluster=cluster)
    async with common.session() as session:
        existing = await session.topics()
        cluster = cluster or min((await session.cluster_info()).cluster_addr_table, default="")
    missing = [topic for topic in topics if topic not in existing and not topic.endswith("*")]
    if common.as_json:
        output.show_json({"profile": str(path), **made.values, profile.ENDPOINTS: _endpoints(made)})
        return
    output.print_line(f"The user {name} may use {', '.join(rule.resource for rule in rules)}.")
    output.print_line(*_settings(made))
    if missing:
        output.print_line(
            "",
            f"These topics do not exist yet: {', '.join(missing)}. gRPC clients need them first:"
            f" mqadmin updateTopic -c {cluster} -t {missing[0]}",
        )


def _existing(path: Path, name: str) -> Profile:
    found = profile.read_profile(path)
    if not found.keys or found.keys.access_key != name:
        raise AdminError(f"{path} is not a profile of {name}", "Give another file with -o")
    return found


def _written(path: Path, name: str, common: CommonOptions, own: Profile | None) -> Profile:
    """Write a profile with this command's name servers and CA, but with none of its secrets."""
    values = {profile.NAME_SERVERS: ";".join(common.name_servers)}
    if own and profile.ENDPOINTS in own.values:
        values[profile.ENDPOINTS] = own.values[profile.ENDPOINTS]
    values |= {profile.ACCESS_KEY: name, profile.SECRET_KEY: profile.new_password()}
    if encryption(None):
        tls = Sources().tls()
        values["tls.enable"] = "true"
        if authorities := tls.path(_CA) or tls.path("tls.server.trustCertPath"):
            values[_CA] = str(authorities.absolute())
        checks = ("tls.client.authServer", "tls.client.checkHostname")
        values |= {key: tls[key] for key in checks if tls.is_set(key)}
    made = Profile(path, values)
    try:
        made.write()
    except OSError as e:
        raise AdminError(f"cannot write {path}: {e.strerror}", "Give another file with -o") from e
    return made


def _endpoints(made: Profile) -> str:
    """Without `grpcEndpoints`, mqproxy is assumed beside each name server."""
    places = filter(None, map(split_address, made.name_servers.split(";")))
    assumed = ";".join(join_address(host, _GRPC_PORT) for host, _ in places)
    return made.values.get(profile.ENDPOINTS, assumed)


def _settings(made: Profile) -> Iterator[str]:
    assert made.keys
    keys = f"{json.dumps(made.keys.access_key)}, {json.dumps(made.keys.secret_key)}"
    has_tls, ca, endpoints = "tls.enable" in made.values, made.values.get(_CA), _endpoints(made)
    yield ""
    yield f"Python, Celery and mqadmin{' (copy the profile together with its CA file)' * bool(ca)}:"
    yield f"  export {profile.PROFILE_VARIABLE}={shlex.quote(str(made.path))}"
    yield ""
    yield "Java, classic client:"
    yield f"  new AclClientRPCHook(new SessionCredentials({keys}))"
    options = [f"-Drocketmq.namesrv.addr={made.name_servers}", *["-Dtls.enable=true"] * has_tls]
    if ca:
        options += ["-Dtls.test.mode.enable=false", "-Dtls.client.authServer=true", f"-D{_CA}={ca}"]
    yield f"  java {shlex.join(options)}"
    yield ""
    yield from _spring(made, has_tls=has_tls)
    yield ""
    yield "Java, gRPC client:"
    yield (
        f"  ClientConfiguration.newBuilder().setEndpoints({json.dumps(endpoints)})"
        f".setCredentialProvider(new StaticSessionCredentialsProvider({keys}))"
    )
    yield ""
    yield "Python, gRPC client:"
    # It takes a list only of IPv4 addresses without TLS, and splits an address at its first colon.
    places = endpoints.split(";")
    hosts = [place[0] for place in map(split_address, places) if place]
    is_list = not has_tls and all(is_ip(host) and ":" not in host for host in hosts)
    usable = [place for place in places if not place.startswith("[")][: None if is_list else 1]
    if usable:
        yield f"  ClientConfiguration({json.dumps(';'.join(usable))}, Credentials({keys}))"
    if usable and has_tls:
        yield "  tls_enable=True"
    if usable and ca:
        yield f"  export GRPC_DEFAULT_SSL_ROOTS_FILE_PATH={shlex.quote(ca)}"
    if usable != places:
        limit = "stops with that one machine" if usable else "cannot use IPv6 addresses"
        yield (
            f"  This client {limit}. Let a host name resolve to all machines, run"
            " `ledgermq init FOLDER --name NAME`, join them again, and repeat this command."
        )


def _spring(made: Profile, *, has_tls: bool) -> Iterator[str]:
    """Its starter overrides -Dtls.enable, and then finds no route."""
    assert made.keys
    yield "Spring (rocketmq-spring), with the java options above:"
    yield f"  rocketmq.name-server={made.name_servers}"
    for side in ("producer", "consumer"):
        yield f"  rocketmq.{side}.access-key={made.keys.access_key}"
        yield f"  rocketmq.{side}.secret-key={made.keys.secret_key}"
    if has_tls:
        yield "  rocketmq.producer.tls-enable=true"
        yield '  @RocketMQMessageListener(..., tlsEnable = "true")'
        yield "  Spring Cloud Stream: spring.cloud.stream.rocketmq.binder.use-tls=true"
