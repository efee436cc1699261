"""Writes the script of a seed. No I/O."""

import json
from random import Random
from typing import Any

from tests.stories.story import RAFT_DEPLOYMENTS, Step

from .limits import draw_send
from .sends import labels
from .worker import ACROSS_FAULT_S

_TURNS = 4
_POLICY = '{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[1000,2000]}}'
_KEYS = ("k0", "k1", "k2")
_SENDS = ("send", "send_many", "send_batch") * 2 + ("message", "commit")
_TAGS = ("a", "a || b", "Aa", "b||BB||ab", " a ||Aa ")
_TROUBLES: tuple[str, ...] = (
    "error",
    "error",
    "retry",
    "later",
    "reject",
    "reject",
    "stuck",
    "pause",
    "slow",
)
_TROUBLES += ("caught", "unreadable")
_ASYNC_TROUBLES = ("hang", "hang", "timeout hang", "ack error", "ack hang", "ack hang")
_BATCH_TROUBLES = ("error", "reject", "named retry", "named reject", "pause", "unreadable")


def write_script(random: Random, start: Step, fault: Step) -> list[Step]:
    """Return turns of sends, a consumer, and calls that read or change what these have left."""
    writer = _Writer(random, start.name)
    # The others wait for the slowest script of a round, and gRPC consumers need time to stop.
    for _ in range(_TURNS - writer.has_grpc):
        writer.add_turn(random.choice(("g1", "g1", "g2")))
    writer.add_fault(fault)
    for group in writer.groups:
        writer.work(group, [])
        writer.call("redeliver", group=group, replays=True)
    writer.call("rest")
    writer.add_asides()
    writer.call("end")
    return writer.steps


class _Writer:
    def __init__(self, random: Random, deployment: str) -> None:
        self.random, pick = random, self._pick
        self.steps, self._has_raft = [Step("start", deployment)], deployment in RAFT_DEPLOYMENTS
        self._has_one_broker = deployment in {"dledger", "single"}
        self._type = pick(
            *["MIXED"] * 5, *["PRIORITY"] * 2 * self._has_one_broker, *["LITE"] * self._has_raft
        )
        self.has_grpc, self._has_java = self._one_in(3), self._one_in(2)
        names = (
            ("T1", "T2")
            if self._type == "MIXED" and not (self.has_grpc or self._has_java)
            else ("T1",)
        )
        self._queues = {name: 4 if self._type == "PRIORITY" else pick(1, 1, 2, 3) for name in names}
        self._count = 0
        # The labels of the calls among which delayed messages arrive at no fixed place.
        self._unsteady = range(0)
        # A gRPC consumer does not show queues, so each key must stay in one.
        self._same_queues = {"message_group_topics": True} if self.has_grpc else {}
        # The first message that each consumer group has probably not finished, and its bad ones.
        self._next, self._bad = {"g1": 0, "g2": 0}, {"g1": [0], "g2": [0]}
        self._pops = {
            g: self._type != "MIXED" or self.has_grpc or self._one_in(3) for g in self._next
        }
        self.groups = {name: self._subscription(name) for name in self._next}
        for name in names:
            self._create(name)
        for name in self.groups:
            self._prepare_for_grpc(name)

    def _prepare_for_grpc(self, name: str) -> None:
        """Unlike Python's consumers, gRPC's take their settings from the consumer group."""
        if not self.has_grpc:
            return
        words = f"updateSubGroup -c CLUSTER -g {name} -r {self._pick(1, 2)} -p {_POLICY}"
        if "ordered" in self.groups[name]:
            words += " --attributes +order.by=key"
        elif "keys" in self.groups[name]:
            words += " --attributes +lite.bind.topic=T1"
        elif self._is_fifo(name):
            words += " -o true"
        self.call("change", words=words)

    def _is_fifo(self, group: str) -> bool:
        """Whether only gRPC clients read for it, and lease whole queues."""
        return self.has_grpc and self._type == "MIXED" and group == "g2"

    def call(self, name: str, **arguments: Any) -> None:
        text = json.dumps(arguments, ensure_ascii=False)
        self.steps.append(Step("call", name, label=len(self.steps), arguments=text))

    def add_turn(self, group: str) -> None:
        for _ in range(self._pick(1, 2, 3)):
            self._send()
        if self._one_in(4) and not self.has_grpc:  # each change must cope with unfinished messages
            self.work(group, self._draw_bad(group), lasts=True)
            self._pick(self._move, self._move, self._change)(group)
        self._consume(group)
        if self._type == "LITE":
            self._feed(group)
        for _ in range(self._pick(1, 2, 3)):
            self._pick(self._look, self._feed, self._change, self._move)(group)

    def add_fault(self, fault: Step) -> None:
        """Leases, retries, delays, transactions and some workers must outlast the fault."""
        self.call("rest")
        self._send("send_many")
        self.work("g1", self._draw_bad("g1"), lasts=True)
        self._health("g1")
        if self._one_in(2) and not self.has_grpc:
            self.call("rest")
        if is_killed := not self.has_grpc and self._type != "LITE" and self._one_in(2):
            self._work_until_killed("g2", self._draw_bad("g2"))
        self.steps.append(Step("meet"))
        self.call("begin", threads=self._one_in(3))
        self.call("rest", group="g2")
        if not (is_killed or self._is_fifo("g2")):
            self._defer("g2")
        for via in "send", "recall", "commit":
            options = self._destination("T1", via) | {"delay": ACROSS_FAULT_S}
            self.call(
                "send",
                topic="T1",
                via=via,
                numbers=self._numbers(1),
                producer=self._same_queues,
                **options,
            )
        first = len(self.steps)
        self.steps += fault, Step("restart", "proxy")
        self.work("g2", [])
        self.call("arrive", topic="T1")
        self._unsteady = range(first - 1, len(self.steps))
        self.call("topic", topic="T1")
        self.call("group", group="g1")
        for look in self._read, self._letters, self._query:
            look("g1")
        self._send()

    def _defer(self, group: str) -> None:
        """Leave messages that return after the fault."""
        self._send("send_many")
        bad = self._draw_bad(group)
        if self._pops[group] and self._one_in(2):
            then = self._pick("fail far", "extend far")
            self.call("receive", **self._member(group), bad=bad, then=then, most=1)
        else:
            kind = "SimpleConsumer" if self._pops[group] else "Consumer"
            handler = {"bad": bad, "trouble": "far"}
            self.call("work", kind=kind, handler=handler, **self._member(group))
            self.call("rest", group=group)

    def _numbers(self, count: int) -> list[int]:
        self._count += count
        return [self._count - count, self._count]

    def _pick(self, *values: Any) -> Any:
        return self.random.choice(values)

    def _one_in(self, count: int) -> bool:
        return not self.random.randrange(count)

    def _some(self, one_in: int, **choices: Any) -> dict[str, Any]:
        """Draw optional arguments; a tuple has the values of one."""
        kept = {name: v for name, v in choices.items() if self._one_in(one_in)}
        return {name: self._pick(*v) if isinstance(v, tuple) else v for name, v in kept.items()}

    def _time(self, unit: str = "") -> str:
        label = self.random.randint(self._pick(1, len(self.steps) - 6), len(self.steps))
        label = self._unsteady.start if label in self._unsteady else label
        return f"{unit or self._pick('ms', 'time')}:{label}"

    def _place(self, unit: str = "") -> str:
        return str(self._pick("earliest", "latest", self._time(unit), self._time(unit)))

    def _sql(self, depth: int = 2) -> str:
        pick = self._pick
        if depth and not self._one_in(3):
            both = f"{self._sql(depth - 1)} {pick('AND', 'OR', 'or')} {self._sql(depth - 1)}"
            return str(pick(both, both, f"({both})", f"NOT ({both})"))
        no, sign = pick("", "NOT "), pick(">", ">=", "<", "<=", "=", "<>")
        text = pick("'north'", "'th'", "'东'", "'it''s'")
        return self.random.choice((
            f"n {sign} {pick(-1, 0, 3, 3.0)}",
            f"price {sign} {pick(1.5, 2.0, 1)}",
            f"{pick('n', 'price')} {no}BETWEEN {pick('0 AND 4', '1.0 AND 2.5')}",
            f"{pick('n', 'region', 'TAGS')} IS {no}NULL",
            f"region {no}IN ('south', {text})",
            f"region {pick('=', '<>')} {text}",
            f"region {no}{pick('CONTAINS', 'STARTSWITH', 'ENDSWITH')} {text}",
            f"TAGS {no}IN ('a', 'Aa')",
            f"paid = {pick('TRUE', 'FALSE')}",
        ))  # fmt: skip

    def _create(self, topic: str, **more: Any) -> None:
        if self._type == "PRIORITY":
            self.call("topic", topic=topic, priorities=self._queues[topic], **more)
        else:
            attributes = {"message.type": self._type}
            self.call(
                "topic", topic=topic, queues=self._queues[topic], attributes=attributes, **more
            )

    # --- sends --------------------------------------------------------------------------------

    def _send(self, via: str = "") -> None:
        pick, topic = self._pick, self._pick(*self._queues)
        if not via and self.has_grpc and self._one_in(3):
            self._send_with_grpc(topic)
            return
        via = via or pick(*_SENDS * 2, pick("oneway", "rollback", "checked", "denied"), "recall")
        options, count = self._destination(topic, via), pick(1, 3, 7)
        if via == "send" and {*options} <= {"queue"} and self._type == "MIXED" and self._one_in(2):
            self.call("send", topic=topic, via="mqadmin", numbers=self._numbers(count))
            return
        if via in {"send_many", "send_batch"}:
            count, is_many = pick(2, 9, 9, 14, 14, 40, 70), via == "send_many"
            shared = labels(self._count) if is_many else {"tag": "a"}
            options |= {"objects": pick(1, 3, 3) if is_many else 1} if self._one_in(2) else shared
        elif via == "recall" or (via != "oneway" and self._one_in(3)):
            name = pick("delay", "timedelta", "deliver_at", *["delay_level"] * (via == "send"))
            name = "delay_level" if via == "message" else name
            options[name], count = pick(1, 2) if name == "delay_level" else pick(1.9, 3), 1
        count = 1 if via in {"checked", "denied", "oneway"} else count
        options |= self._some(3, size=(5000, 5000, 140_000) if count < 9 else 5000)
        producer = self._producer() | self._some(4, serializer=True, hooks=True)
        producer |= self._some(10, message_group_topics=True, in_flight=2)
        producer |= self._same_queues
        numbers = self._numbers(count)
        self.call("send", topic=topic, via=via, numbers=numbers, producer=producer, **options)

    def _send_with_grpc(self, topic: str) -> None:
        """Its delayed and transactional messages have no key."""
        options, via = self._destination(topic, "grpc"), "send"
        if not options:
            via = self._pick("send", "send", "recall", "commit", "rollback", "checked", "denied")
            options = {"delay": 3} if via in {"send", "recall"} else {}
        numbers = self._numbers(7 if via == "send" and "delay" not in options else 1)
        options |= self._some(3, size=5000)
        self.call("send", topic=topic, via=via, numbers=numbers, producer={"grpc": True}, **options)

    def _producer(self) -> dict[str, Any]:
        return self._some(3, threads=True, compress=(False, "lz4", "zstd"))

    def _destination(self, topic: str, via: str) -> dict[str, Any]:
        """Return arguments that leave no choice of the queue."""
        if self._type == "PRIORITY":
            return {} if via != "grpc" and self._one_in(6) else {"priority": self._pick(0, 1, 2, 9)}
        if self._type == "MIXED" and (self._one_in(2) or (via == "grpc" and self._one_in(2))):
            if self._has_one_broker and self._queues[topic] == 1:
                return {}
            if via in {"send", "message", "send_batch"}:
                return {"queue": self.random.randrange(6)}
        name = "key" if via != "grpc" else "lite_topic" if self._type == "LITE" else "message_group"
        return {name: self._pick(*_KEYS, "k0" if self._type == "LITE" else "客户 7")}

    # --- consumers ----------------------------------------------------------------------------

    def _subscription(self, group: str) -> dict[str, Any]:
        found: dict[str, Any] = {"group": group, "topics": dict.fromkeys(self._queues, "*")}
        if self._type == "LITE":
            return (
                found
                | {"keys": _KEYS[: self._pick(2, 3)]}
                | ({} if self.has_grpc else self._some(3, exclusive=True))
            )
        if self._one_in(4):
            found["topics"] = {topic: self._pick(*_TAGS) for topic in self._queues}
        elif self._one_in(5):
            found["sql"] = f"{self._sql(1)} OR n > 4"
        may_order = self._type == "MIXED" and (self._has_raft or not self._pops[group])
        return found | (self._some(2, ordered=True) if may_order else {})

    def _member(self, group: str) -> dict[str, Any]:
        is_default = self._type == "LITE" or self._one_in(3)
        start = {} if is_default else {"start": self._pick("earliest", self._place())}
        return self.groups[group] | start | self._some(4, threads=True)

    def _draw_bad(self, group: str) -> list[int]:
        pick, first = self._pick, self._next[group]
        bad = {self.random.randrange(first, self._count + 2) for _ in range(pick(1, 3, 5))}
        self._bad[group] = sorted({*bad, first, pick(*self._bad[group])})
        self._next[group] = self._count
        return self._bad[group]

    def _consume(self, group: str) -> None:
        pick, some = self._pick, self._draw_bad(group)
        is_ordered = {"ordered", "keys"} & {*self.groups[group]} or self._is_fifo(group)
        if self._type == "MIXED" and not is_ordered and self._one_in(5):
            self._pops[group] ^= True
        if self.has_grpc and self._type != "LITE" and self._one_in(3):
            options = self.groups[group] | ({"ordered": True} if is_ordered else {})
            self.call("grpc", **options, bad=some[:3], times=pick(0, 1, 3))
        elif self._has_java and self._type == "MIXED" and not is_ordered and self._one_in(3):
            kind = "javapop" if self._pops[group] else pick("javapull", "javacast")
            options = self.groups[group] | {"start": pick("earliest", "latest")}
            self.call("work", kind=kind, handler={"bad": []}, **options)
            self.call("rest", group=group)
        elif self._is_fifo(group) or not self._one_in(2 if self._type == "PRIORITY" else 3):
            self.work(group, some)
        elif self._pops[group]:
            then = pick(
                "keep",
                *(
                    f"{a} {b}"
                    for a in ("fail", "extend")
                    for b in ("now", "later", "ack", "expire")
                ),
            )
            options = self._member(group) | self._some(3, max_retries=(0, 1))
            most = 1 if is_ordered else pick(1, 5, 32)
            self.call(
                "receive",
                **options,
                bad=some[-2:-1] if "expire" in then else some,
                then=then,
                most=most,
            )
        else:
            self._poll(group, ["poll"] * pick(0, 1, 1, 1))

    def _poll(self, group: str, actions: list[Any]) -> None:
        more = "poll", "commit", self._pick(self._place("time"), 0.5, [self._place()])
        actions += self.random.choices(more, k=self.random.randrange(4))
        options = self._member(group) | self._some(4, max_cached_messages=4)
        options.pop("ordered", None)
        self.call("poll", **options, actions=actions, most=self._pick(1, 5, 100))

    def work(self, group: str, bad: list[int], *, lasts: bool = False) -> None:
        """With `lasts`, the bad messages stay unfinished."""
        pick, options = self._pick, self.groups[group].copy()
        kind = "SimpleConsumer" if self._pops[group] else "Consumer"
        handler = {"bad": bad, "times": pick(1, 2, 3), "trouble": "hang" if lasts else "error"}
        if self._is_fifo(group) or (self.has_grpc and bad and self._one_in(2)):
            kind = "grpc"
        elif self._has_java and kind == "Consumer" and bad and not lasts and self._one_in(2):
            kind, options["start"] = "java", pick("earliest", "latest")
            options |= {"max_retries": pick(0, 1, 2, 16)}
        else:
            self._work_here(group, kind, handler, lasts=lasts)
            return
        self.call("work", kind=kind, handler=handler, **options)
        if bad and not lasts:  # each call would wait long for it
            self.call("rest", group=group)

    def _work_until_killed(self, group: str, bad: list[int]) -> None:
        kind, lease = ("SimpleConsumer", {"lease": 5}) if self._pops[group] else ("Consumer", {})
        options = self.groups[group] | lease | {"start": "earliest"}
        self.call("work", kind=f"killed {kind}", handler={"bad": bad}, **options)

    def _work_here(self, group: str, kind: str, handler: dict[str, Any], *, lasts: bool) -> None:
        pick, options = self._pick, self._member(group)
        handler |= {} if lasts else self._some(3, batch=(3, 50), returns=True)
        troubles = _TROUBLES if "threads" in options else _TROUBLES + _ASYNC_TROUBLES
        choice = [one for one in troubles if not lasts or one in {"stuck", "hang", "ack hang"}]
        handler["trouble"] = trouble = pick(*_BATCH_TROUBLES if "batch" in handler else choice)
        options |= self._some(4, deserializer=True, hooks=True) | {
            "retry_delay": pick(0.1, 0.1, 0.8)
        }
        options |= self._some(2, max_retries=(0, 1, 2)) if trouble != "named retry" else {}
        if kind == "Consumer" and "ordered" in options and self._one_in(5):
            options["order_by"] = options.pop("ordered")
        if trouble.split()[-1] not in {"hang", "stuck", "slow"}:
            options |= self._some(2, concurrency=(1, 3))
            if kind == "Consumer":
                options |= self._some(6, max_cached_messages=4, max_cached_bytes=10_000)
                is_plain = "batch" not in handler and trouble == "error"
                kind = pick(kind, "loop") if is_plain else kind
        needs: dict[str, dict[str, Any]] = {
            "timeout hang": {"handler_timeout": 2},
            "slow": {"lease": 5} if self._pops[group] else {},
            "caught": {"hooks": True},
            "unreadable": {"deserializer": True, "max_retries": 1, "retry_delay": 0.1},
        }
        options |= (
            self._some(2, handler_timeout=600) | needs.get(trouble, {}) | {"drain_timeout": 0.5}
        )
        self.call("work", kind=kind, handler=handler, **options)
        if trouble == "stuck" and kind == "SimpleConsumer" and {"ordered", "keys"} & {*options}:
            self.call("skip", group=group, via=pick("admin", "mqadmin"))

    # --- the operator -------------------------------------------------------------------------

    def _look(self, group: str) -> None:
        self._pick(self._read, self._letters, self._query, self._health)(group)

    def _read(self, _group: str) -> None:
        pick, topic = self._pick, self._pick(*self._queues)
        filters = [{}, {"tags": pick(*_TAGS)}, *({"sql": self._sql()} for _ in range(8))]
        reads = [
            {"offset": pick(0, 0, 0, 0.5, 1), **f, **self._some(3, max=(1, 5, 100))}
            for f in filters
        ]
        self.call("read", topic=topic, threads=self._one_in(3), reads=reads)
        self.call("offsets", topic=topic, moments=[self._place() for _ in range(3)])

    def _letters(self, group: str) -> None:
        self.call("letters", group=group, **self._some(2, since=self._time(), before=self._time()))

    def _query(self, _group: str) -> None:
        pick = self._pick
        spans = [pick("", f"-b {self._time('ms')}", f"-e {self._time('ms')}") for _ in range(3)]
        tags, queue = pick("*", "a||b", "Aa"), f"-b BROKER -i 0 -o {pick(0, 1, 5)}"
        commands = (
            f"queryMsgByKey -k {pick('order1', 'id2', 'id5')} -m 999 {spans[0]}",
            f"queryMsgByUniqueKey -i id:{self.random.randrange(self._count)}",
            f"queryMsgByOffset {queue}",
            f"printMsg -s {tags} {spans[1]}",
            f"printMsgByQueue -a BROKER -i 0 -p true -d true -s {tags} {spans[2]}",
            f"consumeMessage {pick(f'-c 3 {queue}', '-c 999 -s ' + self._time('ms'))}",
            "topicStatus",
            "topicRoute -l",
        )
        for words in self.random.sample(commands, 4):
            self.call("query", words=f"{words} -t {pick(*self._queues)}")

    def add_asides(self) -> None:
        """These calls do not depend on the script's topics."""
        size, key = self._pick(1, 9000), self._some(2, key="k")
        self.call("request", size=size, producer=self._producer(), **key)
        self.call("user", changes=[self._user_change() for _ in range(6)])
        self.call(
            "limits", producer=self._producer(), sends=[draw_send(self.random) for _ in range(8)]
        )

    def _health(self, group: str) -> None:
        """The offsets of a filter move only when a held request ends, so at no fixed time."""
        options = self.groups[group]
        if options["topics"]["T1"] == "*" and not {"sql", "keys"} & {*options}:
            self.call("health", group=group)

    def _user_change(self) -> Any:
        resource = self._pick("Topic:shop*", "Topic:shop", "Group:mail")
        rule = {"resource": resource, "actions": self._pick(["Pub"], ["Sub"], ["Pub", "Sub"])}
        return self._pick(
            (
                "update",
                self._some(
                    2, password="another password", is_super=(True, False), enabled=(True, False)
                ),
            ),
            *[("set", rule | self._some(3, decision="Deny", source_ips=["127.0.0.1"]))] * 2,
            ("delete", self._some(2, resource=resource)),
        )

    def _feed(self, group: str) -> None:
        if self._type == "LITE" and not self._one_in(3):
            start = self._pick({}, {"start": self._place()}, {"offset": 2}, {"last": 3})
            self.call(
                "subscribe",
                group=group,
                key=self._pick(*_KEYS),
                drop=self._pick("k9", *_KEYS),
                **start,
            )
        elif self._one_in(2):
            via = self._pick("member", "admin")
            self.call("seek", group=group, topic="T1", to=self._place(), via=via)
            self._send("send")  # only a message ends a held pop
        else:
            self.call("redeliver", group=group, replays=not self._one_in(3))

    def _move(self, group: str) -> None:
        pick, topic = self._pick, self._pick(*self._queues)
        if self._one_in(2):
            self.call("rest", group=group)
            self._send()
        if not self._pops[group] and self._one_in(2):
            self._poll(group, [pick("earliest", "committed", self._place("time")), "commit"])
        elif self._one_in(2):
            self.call(
                "reset", group=group, topic=topic, to=self._place(), **self._some(2, skip=False)
            )
        else:
            words = pick(
                f"resetOffsetByTime -g {group} -s {self._time('ms')} {pick('', '-f false')}",
                f"resetOffsetByTime -g {group} -s now {pick('', '-f false')}",
                f"skipAccumulatedMessage -g {group}",
                f"cloneGroupOffset {pick('-s g1 -d g2', '-s g2 -d g1')}",
            )
            self.call("change", words=f"{words} -t {topic}")

    def _change(self, group: str) -> None:
        pick, topic = self._pick, self._pick(*self._queues)
        match self.random.randrange(9):
            case 0:
                self._create(topic, anew=True)
            case 1 if self._type == "MIXED" and not self.has_grpc:
                self._queues[topic] += 1
                self.call("topic", topic=topic, queues=self._queues[topic])
            case 2:
                self.call("topic", topic=topic, **{(right := pick("writable", "readable")): False})
                self.call("topic", topic=topic, **self._some(2, attributes={"reserve.time": "24"}))
                self.call("topic", topic=topic, **{right: True})
            case 3:
                words = pick("-a +reserve.time=48", "-p 6", f"-r {self._queues[topic] + 1}")
                self.call("change", words=f"updateTopic -c CLUSTER -t {topic} {words}")
                self.call("topic", topic=topic)
            case 4 | 5:
                changes = "-r 1", "-d true", "-s true", "--attributes +health.max.wait=2h"
                for words in self.random.sample(changes, 2):
                    self.call("change", words=f"updateSubGroup -c CLUSTER -g {group} {words}")
                self.call("group", group=group)
            case 6:
                self.call("rest", group=group)
                self.call("query", words=f"consumerProgress -g {group} -t {topic}")
            case _:
                options = self._some(2, anew=True, max_retries=(0, 1, 5))
                self.call("group", group=group, **options)
                if "anew" in options:
                    self._prepare_for_grpc(group)
