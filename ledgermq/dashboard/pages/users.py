"""The users of a cluster, the rules of one user, and the actions that change them."""

from ledgermq.base.tasks import gather
from ledgermq.client.admin.brokers import broker_config
from ledgermq.client.admin.users import UserSettings
from ledgermq.client.errors import AdminError
from ledgermq.dashboard.routes import Ask, Done, Preview, action, page, preview
from ledgermq.dashboard.view import (
    Badge,
    Card,
    Code,
    Column,
    Empty,
    Facts,
    Field,
    Form,
    Link,
    Notice,
    Page,
    Table,
    hidden,
    url,
)
from ledgermq.remoting.acl.needs import ACTIONS
from ledgermq.remoting.acl.rules import ALLOW, DENY, Rule
from ledgermq.remoting.acl.users import NORMAL, SUPER


@page("/users", every_s=5.0)
async def users(ask: Ask) -> Page:
    """Show the users of one cluster."""
    t = ask.t
    clusters = ask.watch.clusters()
    cluster = ask.choice("kind", clusters)
    found = await ask.admin.users(cluster=cluster or None)
    shown, pager = ask.page_of("/users", ask.matching(found))
    rows = [
        [Link(name, url("/user", name=name, cluster=cluster)), *_badges(ask, found[name])]
        for name in shown
    ]
    columns = [Column(t("user")), Column(t("type")), Column(t("state"))]
    empty = (
        Empty(t("nothing_found", text=ask.value("q")))
        if ask.value("q")
        else Empty(t("no_users"), t("no_users_next"))
    )
    search = ask.search(t("search_users"), {name: name for name in clusters})
    fields = [
        Field("name", t("user")),
        Field("password", t("password"), kind="password"),
        _type_field(ask, UserSettings()),
    ]
    create = Form(t("create_user"), "/users/create", [*hidden(cluster=cluster), *fields])
    table = Card(t("users"), [Table(columns, rows, empty), pager])
    return Page(
        t("users"),
        [*await _unchecked(ask, cluster), search, table],
        [create] if ask.operates else [],
    )


@page("/user", every_s=5.0)
async def user(ask: Ask) -> Page:
    """Show one user with its rules."""
    t, name, cluster = ask.t, ask.value("name"), _cluster(ask)
    settings = (await ask.admin.users(cluster=cluster)).get(name)
    if settings is None:
        raise AdminError(f"there is no user {name}", "It may have been deleted")
    of = hidden(name=name, cluster=cluster or "")
    shown, pager = ask.page_of("/user", await ask.admin.rules(name, cluster=cluster))
    titles = ("resource", "actions", "decision", "source_ips", "policy_type")
    table = Table(
        [*(Column(t(title)) for title in titles), Column("")],
        [_rule_row(ask, of, rule) for rule in shown],
        Empty(t("no_rules"), t("super_needs_no_rules" if settings.is_super else "no_rules_next")),
    )
    facts = Facts(dict(zip((t("type"), t("state")), _badges(ask, settings), strict=True)))
    rules = Card(t("rules"), [table, pager], [_rule_form(ask, of)] if ask.operates else [])
    unchecked = await _unchecked(ask, cluster)
    buttons = _user_forms(ask, of, settings, unchecked) if ask.operates else []
    above = Link(t("users"), url("/users", kind=cluster))
    return Page(name, [*unchecked, Card(t("user"), [facts]), rules], buttons, above=above)


async def _unchecked(ask: Ask, cluster: str | None) -> list[Notice]:
    """Return a notice if leaders serve requests without checking their user."""
    leaders = [
        b for b in ask.watch.brokers.values() if b.leads and cluster in {None, "", b.cluster}
    ]
    configs = await gather(*(broker_config(ask.session, b.address) for b in leaders))
    pairs = zip(leaders, configs, strict=True)
    off = sorted(b.group for b, keys in pairs if keys.get("authenticationEnabled") != "true")
    return [Notice(ask.t("users_off", groups=", ".join(off)))] if off else []


def _cluster(ask: Ask) -> str | None:
    return ask.value("cluster") or None


def _badges(ask: Ask, settings: UserSettings) -> list[Badge]:
    return [
        Badge(SUPER, "warn") if settings.is_super else Badge(NORMAL),
        Badge(ask.t("enabled"), "good") if settings.enabled else Badge(ask.t("disabled"), "bad"),
    ]


def _rule_row(ask: Ask, of: list[Field], rule: Rule) -> list[object]:
    which = hidden(resource=rule.resource, policy_type=rule.policy_type)
    hint = ask.t("delete_rule_hint", resource=rule.resource)
    delete = Form(ask.t("delete"), "/user/delete-rule", [*of, *which], hint, danger=True)
    return [
        Code(rule.resource),
        ", ".join(rule.actions),
        Badge(rule.decision, "good" if rule.decision == ALLOW else "bad"),
        ", ".join(rule.source_ips) or ask.t("any_address"),
        rule.policy_type,
        delete if ask.operates else "",
    ]


# --- forms and actions ----------------------------------------------------------------------------


def _type_field(ask: Ask, settings: UserSettings) -> Field:
    types = {NORMAL: NORMAL, SUPER: SUPER}
    chosen = SUPER if settings.is_super else NORMAL
    return Field("type", ask.t("type"), chosen, "choice", types, ask.t("user_type_hint"))


def _user_forms(
    ask: Ask, of: list[Field], settings: UserSettings, unchecked: list[Notice]
) -> list[Form]:
    t = ask.t
    password = Field(
        "password", t("password"), kind="password", hint=t("password_hint"), required=False
    )
    hint = unchecked[0].text if unchecked else t("disable_hint")
    return [
        Form(t("change"), "/user/change", [*of, password, _type_field(ask, settings)], edits=True),
        Form(t("disable"), "/user/disable", of, hint, danger=True)
        if settings.enabled
        else Form(t("enable"), "/user/enable", of),
        Form(t("delete"), "/user/delete", of, t("delete_user_hint"), danger=True),
    ]


def _rule_form(ask: Ask, of: list[Field]) -> Form:
    t = ask.t
    fields = [
        Field("resource", t("resource"), hint=t("resource_hint")),
        Field("actions", t("actions"), "Pub, Sub", hint=", ".join(ACTIONS)),
        Field("decision", t("decision"), ALLOW, "choice", {ALLOW: ALLOW, DENY: DENY}),
        Field("source_ips", t("source_ips"), hint=t("source_ips_hint"), required=False),
    ]
    return Form(t("add_rule"), "/user/add-rule", [*of, *fields], t("add_rule_hint"))


@action("/users/create")
async def create(ask: Ask) -> Done:
    """Create a user."""
    name, cluster, is_super = ask.value("name"), _cluster(ask), ask.value("type") == SUPER
    if name in await ask.admin.users(cluster=cluster):
        raise AdminError(ask.t("user_exists", name=name), ask.t("user_exists_next"))
    await ask.admin.create_user(
        name, ask.values.get("password", ""), is_super=is_super, cluster=cluster
    )
    return Done(ask.t("user_created", name=name), url("/user", name=name, cluster=cluster))


@preview("/user/change", "/user/disable", "/user/delete")
async def preview_lockout(ask: Ask) -> Preview:
    """Warn before the dashboard changes its own user."""
    is_own = ask.value("name") == ask.own_user
    return Preview([ask.t("own_user", name=ask.own_user)] if is_own else [])


@action("/user/change")
async def change(ask: Ask) -> Done:
    """Change the type and the password of a user, as far as the form has them."""
    password = ask.values.get("password") or None
    is_super = ask.value("type") == SUPER if ask.value("type") else None
    name = ask.value("name")
    await ask.admin.update_user(name, password=password, is_super=is_super, cluster=_cluster(ask))
    return _changed(ask)


@action("/user/disable")
async def disable(ask: Ask) -> Done:
    """Disable a user."""
    await ask.admin.update_user(ask.value("name"), enabled=False, cluster=_cluster(ask))
    return _changed(ask)


@action("/user/enable")
async def enable(ask: Ask) -> Done:
    """Enable a user again."""
    await ask.admin.update_user(ask.value("name"), enabled=True, cluster=_cluster(ask))
    return _changed(ask)


@action("/user/delete")
async def delete(ask: Ask) -> Done:
    """Delete a user with its rules."""
    name, cluster = ask.value("name"), _cluster(ask)
    await ask.admin.delete_user(name, cluster=cluster)
    return Done(ask.t("deleted", name=name), url("/users", kind=cluster))


@action("/user/add-rule")
async def add_rule(ask: Ask) -> Done:
    """Add a rule, or replace the one for the same resource."""
    actions, source_ips = (
        ask.value(n).replace(",", " ").split() for n in ("actions", "source_ips")
    )
    rule = Rule(ask.value("resource"), actions, ask.value("decision"), source_ips)
    await ask.admin.set_rules(ask.value("name"), [rule], cluster=_cluster(ask))
    return _changed(ask)


@action("/user/delete-rule")
async def delete_rule(ask: Ask) -> Done:
    """Delete the rule for a resource."""
    name, resource, kind = ask.value("name"), ask.value("resource"), ask.value("policy_type")
    await ask.admin.delete_rules(name, resource, policy_type=kind, cluster=_cluster(ask))
    return _changed(ask)


def _changed(ask: Ask) -> Done:
    return Done(ask.t("user_changed", name=ask.value("name")))
