"""What `helm template` renders, and which values it rejects."""

import json
import os
import shutil
import subprocess

import kubernetes_validate
import pytest
import yaml

from ledgermq.proxy.config import read_config
from tests.drill.kubernetes import CHART, NO_ACCOUNTS, needs

pytestmark = needs()

POD_VALUES = {
    "podLabels": {"team": "shop"},
    "podAnnotations": {"note": "a: b"},
    "nodeSelector": {"disk": "ssd"},
    "nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []},
    "tolerations": [{"key": "mq", "operator": "Exists"}],
    "topologySpreadConstraints": [
        {"maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "ScheduleAnyway"}
    ],
    "priorityClassName": "high",
    "extraEnv": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}],
    "extraEnvFrom": [{"secretRef": {"name": "archive"}}],
    "extraVolumes": [{"name": "backup", "persistentVolumeClaim": {"claimName": "backup"}}],
    "extraVolumeMounts": [{"name": "backup", "mountPath": "/backup"}],
}
EVERYTHING = {
    "groups": 2,
    "image": {"digest": "sha256:" + "0" * 64},
    "imagePullSecrets": [{"name": "registry"}],
    "broker": POD_VALUES | {"serviceAccountAnnotations": {"role": "archive"}},
    "namesrv": POD_VALUES,
    "updater": {k: v for k, v in POD_VALUES.items() if k != "topologySpreadConstraints"},
    "proxy": POD_VALUES | {"service": {"type": "LoadBalancer", "annotations": {"a": "b"}}},
    "relay": POD_VALUES | {"enabled": True},
    "dashboard": POD_VALUES | {"enabled": True, "usersSecretName": "users"},
    "tls": {"secretName": "tls"},
    "accounts": {"secretName": "accounts"},
    "peerAuth": {"secretName": "peer"},
    "outside": {"enabled": True},
    "metrics": {"enabled": True, "serviceMonitor": {"enabled": True, "labels": {"release": "p"}}},
}


@pytest.fixture
def helm(tmp_path):
    def run(*words, values, chart=CHART):
        (tmp_path / "values.json").write_text(json.dumps(NO_ACCOUNTS | values))
        return subprocess.run(
            ["helm", *words, chart, "--values=values.json"], cwd=tmp_path,
            env={"PATH": os.environ["PATH"], "HOME": str(tmp_path)},
            capture_output=True, text=True, check=False,
        )  # fmt: skip

    return run


@pytest.fixture
def render(helm):
    def objects(values):
        done = helm("template", "mq", values=values)
        assert done.returncode == 0, done.stderr
        found = filter(None, yaml.safe_load_all(done.stdout))
        return {(each["kind"], each["metadata"]["name"]): each for each in found}

    return objects


def pod_of(workload):
    return workload["spec"]["template"]["spec"]


def variables_of(workload):
    return {v["name"]: v.get("value") for v in pod_of(workload)["containers"][0]["env"]}


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["defaults", "everything"])
def test_objects_fit_the_schemas_of_kubernetes(helm, render, values):
    assert helm("lint", "--strict", values=values).returncode == 0
    for (kind, _), found in render(values).items():
        # The schema requires `endpoints`; the API server does not.
        more = {"endpoints": []} if kind == "EndpointSlice" else {}
        if kind != "ServiceMonitor":
            kubernetes_validate.validate(found | more, "1.31", strict=True)


@pytest.mark.parametrize(
    ("updater", "has_limits"),
    [({}, True), ({"resources": {"requests": {"memory": "1Gi"}}}, False)],
    ids=["defaults", "own requests"],
)
def test_updater_has_limits_for_a_namespace_with_a_quota(render, updater, has_limits):
    pod = pod_of(render({"updater": updater})["Deployment", "broker-updater"])
    assert ("limits" in pod["containers"][0]["resources"]) == has_limits


def test_every_workload_gets_the_pod_values(render):
    workloads = [each for each in render(EVERYTHING).values() if "template" in each.get("spec", {})]
    assert len(workloads) == 8
    for workload in workloads:
        template = json.dumps(workload["spec"]["template"], sort_keys=True)
        is_updater = workload["metadata"]["name"].endswith("updater")
        for name, value in (EVERYTHING["updater"] if is_updater else POD_VALUES).items():
            part = value[0] if isinstance(value, list) else value
            assert json.dumps(part, sort_keys=True).strip("{}") in template, name


def test_other_groups_do_not_change_when_one_is_added_or_retired(render):
    two, three = render(EVERYTHING), render(EVERYTHING | {"groups": 3})
    without_first = render(EVERYTHING | {"groups": 3, "retiredGroups": ["RaftNode00"]})
    with_a_new_port = {("Service", "mqrelay"), ("Deployment", "mqrelay")}
    assert {key for key in two if two[key] != three[key]} == with_a_new_port
    group = "ledgermq/group"
    kept = {k: v for k, v in three.items() if v["metadata"]["labels"].get(group) != "RaftNode00"}
    assert without_first == kept


def test_overrides_change_one_group(render):
    own = {"storage": {"size": "1Ti"}, "disruptionBudget": {"enabled": False}}
    own["settings"] = {"fileReservedTime": 1}
    values = {"groups": 3, "broker": {"settings": {"deleteWhen": 5}}}
    plain = render(values)
    found = render(values | {"groupOverrides": {"RaftNode01": own}})
    changed = {key for key in plain if plain[key] != found.get(key)}
    assert changed == {
        ("StatefulSet", "broker-g1"),
        ("PodDisruptionBudget", "broker-g1"),
        ("Deployment", "broker-g1-updater"),
    }
    variables = variables_of(found["StatefulSet", "broker-g1"])
    assert variables["SETTING_deleteWhen"] == "5"
    assert variables["SETTING_fileReservedTime"] == "1"


def test_settings_keep_their_values(render):
    settings = {"mappedFileSizeCommitLog": 1 << 30, "traceOn": False, "regionId": 'a: "$(B)" #c'}
    found = variables_of(render({"broker": {"settings": settings}})["StatefulSet", "broker"])
    assert [found[f"SETTING_{key}"] for key in settings] == ["1073741824", "false", 'a: "$$(B)" #c']


def test_values_that_people_type(render):
    tcp = {"tcpSocket": {"port": "main"}}
    broker = {"disruptionBudget": None, "readinessProbe": tcp, "livenessProbe": None}
    found = render({"groupOverrides": None, "image": {"tag": 20261226}, "broker": broker})
    [container] = pod_of(found["StatefulSet", "broker"])["containers"]
    assert container["image"] == "ledgermq:20261226"
    assert container["readinessProbe"] == tcp | {"timeoutSeconds": 10}
    assert "livenessProbe" not in container
    assert ("PodDisruptionBudget", "broker") not in found


@pytest.mark.parametrize("metrics", [False, True])
def test_servers_get_http_probes_at_the_port_that_they_open(render, metrics):
    found = render(EVERYTHING | {"metrics": {"enabled": metrics}})
    workloads = [w for (kind, _), w in found.items() if kind in {"StatefulSet", "Deployment"}]
    servers = [w for w in workloads if "start.py" in str(pod_of(w)["containers"][0]["command"])]
    assert servers
    for server in servers:
        [container] = pod_of(server)["containers"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        assert str(ports["probes"]) == variables_of(server)["LEDGERMQ_PROBE_PORT"]
        assert container["livenessProbe"]["httpGet"] == {"path": "/alive", "port": "probes"}
        assert "exec" not in container["readinessProbe"]
        if container["name"] == "broker":
            assert container["readinessProbe"]["httpGet"] == {"path": "/ready", "port": "probes"}


def test_own_node_selector_and_probe_handler_replace_the_common_ones(render):
    common = {"nodeSelector": {"disk": "ssd"}, "startupProbe": {"exec": {"command": ["true"]}}}
    own = {"nodeSelector": {"pool": "b"}, "startupProbe": {"tcpSocket": {"port": "fast"}}}
    found = render({"groups": 2, "broker": common, "groupOverrides": {"RaftNode01": own}})
    for name, values in {"broker": common, "broker-g1": own}.items():
        pod = pod_of(found["StatefulSet", name])
        assert pod["nodeSelector"] == values["nodeSelector"]
        assert pod_of(found["Deployment", f"{name}-updater"])["nodeSelector"] == pod["nodeSelector"]
        timing = {"periodSeconds": 5, "failureThreshold": 360}
        assert pod["containers"][0]["startupProbe"] == values["startupProbe"] | timing


@pytest.mark.parametrize(("replicas", "budget"), [(1, 1), (2, 0), (3, 1)])
def test_drain_cannot_stop_one_of_two_nodes(render, replicas, budget):
    found = render({"broker": {"replicas": replicas, "initialReplicas": replicas}})
    assert found["PodDisruptionBudget", "broker"]["spec"]["maxUnavailable"] == budget
    assert variables_of(found["Deployment", "broker-updater"])["DISRUPTION_BUDGET"] == str(budget)


@pytest.mark.parametrize(
    "values",
    [
        {"broker": {"replicas": 5}},
        {"broker": {"disruptionBudget": {"enabled": False}}},
        {"updater": {"priorityClassName": "high"}},
    ],
)
def test_a_change_starts_a_new_updater_and_stops_the_work_of_the_old_one(render, values):
    old, new = (variables_of(render(v)["Deployment", "broker-updater"]) for v in ({}, values))
    assert old["CHECKSUM"] != new["CHECKSUM"]


def test_a_new_release_must_decide_about_accounts(helm):
    unset = {"accounts": {"secretName": ""}}
    assert "accounts.secretName to a Secret" in helm("template", "mq", values=unset).stderr
    upgraded = helm("template", "mq", "--is-upgrade", values=unset).stdout
    assert "kind: StatefulSet" in upgraded
    assert upgraded == helm("template", "mq", values=NO_ACCOUNTS).stdout
    assert "secretKeyRef" not in upgraded


@pytest.mark.parametrize("enforce", [True, False])
def test_name_servers_are_closed_once_the_brokers_check_accounts(render, enforce):
    objects = render({"accounts": {"secretName": "accounts", "enforce": enforce}})
    [container] = objects["StatefulSet", "namesrv"]["spec"]["template"]["spec"]["containers"]
    assert ("SERVER_PASSWORD" in [variable["name"] for variable in container["env"]]) == enforce


def test_helm_3_waits_for_the_updater(render):
    """Its --wait needs replicas - maxUnavailable ready pods, and skips the StatefulSet."""
    spec = render({})["Deployment", "broker-updater"]["spec"]
    assert spec["replicas"] - spec["strategy"]["rollingUpdate"]["maxUnavailable"] == 1


def test_listed_replicas_lengthen_the_peers_but_change_no_fixed_value(render):
    short, long = (
        render({"broker": {"replicas": 6, "listedReplicas": listed}})["StatefulSet", "broker"]
        for listed in (0, 6)
    )
    assert [variables_of(each)["INITIAL_REPLICAS"] for each in (short, long)] == ["3", "6"]
    fixed = "ledgermq/fixed-values"
    assert short["metadata"]["annotations"][fixed] == long["metadata"]["annotations"][fixed]


def test_on_openshift_the_leader_may_write_the_address_of_a_pod(helm):
    on_openshift = helm("template", "mq", "--api-versions=security.openshift.io/v1", values={})
    assert "endpointslices/restricted" in on_openshift.stdout
    assert "endpointslices/restricted" not in helm("template", "mq", values={}).stdout


def test_as_a_subchart_with_a_condition(helm, tmp_path):
    parent = tmp_path / "shop"
    shutil.copytree(CHART, parent / "charts/ledgermq")
    dependency = {"name": "ledgermq", "version": "*", "alias": "mq", "condition": "mq.enabled"}
    chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    (parent / "Chart.yaml").write_text(json.dumps(chart))
    own = {"groupOverrides": None, "broker": {"disruptionBudget": None, "livenessProbe": None}}
    (parent / "values.yaml").write_text(json.dumps({"global": {"team": "shop"}, "mq": own}))
    for enabled in (True, False):
        done = helm(
            "template", "shop", values={"mq": {"enabled": enabled} | NO_ACCOUNTS}, chart=parent
        )
        assert done.returncode == 0, done.stderr
        assert ("def plan(" in done.stdout) == ("name: broker-0" in done.stdout) == enabled


def test_without_group_address_and_updater_pods_have_no_rights(render):
    found = render({"groupAddress": {"enabled": False}, "updater": {"enabled": False}})
    assert not {"Role", "RoleBinding", "EndpointSlice"} & {kind for kind, _ in found}
    assert pod_of(found["StatefulSet", "broker"])["automountServiceAccountToken"] is False
    assert "LEADER_SERVICE" not in variables_of(found["StatefulSet", "broker"])


def test_service_monitor_selects_the_metrics_as_the_job_of_the_alerts(render):
    found = render(EVERYTHING)
    monitor = found["ServiceMonitor", "ledgermq-metrics"]["spec"]
    wanted = monitor["selector"]["matchLabels"].items()
    [service] = [
        each
        for (kind, _), each in found.items()
        if kind == "Service" and wanted <= each["metadata"]["labels"].items()
    ]
    assert service["metadata"]["labels"][monitor["jobLabel"]] == "ledgermq"
    assert [e["port"] for e in monitor["endpoints"]] == [service["spec"]["ports"][0]["name"]]


SECRET = {"name": "s", "key": "k"}


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"group": 2}, "'group' not allowed"),
        ({"groups": 0}, "/groups"),
        ({"broker": {"replica": 5}}, "'replica' not allowed"),
        ({"broker": {"storage": {"size": "20GB"}}}, "/broker/storage/size"),
        ({"relay": {"enabled": True, "service": {"type": "NodePort"}}}, "remotingAccessAddr"),
        ({"proxy": {"antiAffinity": {"host": "hard"}}}, "'required', 'preferred', 'none'"),
        ({"broker": {"secretSettings": {"a": "text"}}}, "/broker/secretSettings/a"),
        ({"retiredGroups": ["broker-g1"]}, "RaftNode"),
        ({"retiredGroups": ["RaftNode00"]}, "names every group"),
        ({"retiredGroups": ["RaftNode01"]}, "groups counts retired groups too"),
        ({"groupOverrides": {"RaftNode08": {}}}, "names RaftNode08"),
        ({"broker": {"replicas": 1}}, "below broker.initialReplicas"),
        ({"broker": {"listedReplicas": 5}}, "is above broker.replicas=3"),
        ({"image": {"tag": 1.1}}, "/image/tag"),
        ({"broker": {"disruptionBudget": {"maxUnavailable": 2}}}, "at most 1"),
        ({"broker": {"settings": {"dLegerPeers": "n0-a:1"}}}, "manages the key dLegerPeers"),
        ({"proxy": {"settings": {"grpcServerPort": 1}}}, "manages the key grpcServerPort"),
        (
            {"broker": {"settings": {"deleteWhen": 5}, "secretSettings": {"deleteWhen": SECRET}}},
            "in both broker.settings",
        ),
        ({"dashboard": {"enabled": True}}, "Set dashboard.usersSecretName"),
        ({"metrics": {"serviceMonitor": {"enabled": True}}}, "Set metrics.enabled=true"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_wrong_values_are_rejected_with_their_place(helm, values, error):
    done = helm("template", "mq", values=values)
    assert done.returncode
    assert error in done.stderr


def test_relay_is_installed_before_its_load_balancer_has_an_address(render):
    objects = render({"relay": {"enabled": True, "service": {"type": "LoadBalancer"}}})
    assert [port["port"] for port in objects["Service", "mqrelay"]["spec"]["ports"]] == [8080]


@pytest.mark.parametrize(
    ("address", "routed"),
    [
        ("192.0.2.7:80", ("192.0.2.7", 80)),
        ("192.0.2.7", ("192.0.2.7", 30080)),
        ("2001:db8::7", ("2001:db8::7", 30080)),
        ("[2001:db8::7]:80", ("2001:db8::7", 80)),
    ],
)
def test_ports_of_the_relay_stay_when_a_group_is_retired(render, address, routed):
    settings = {"remotingAccessAddr": address}
    relay = {"enabled": True, "service": {"type": "NodePort"}, "settings": settings}
    assert len(render({"relay": relay})["Service", "mqrelay"]["spec"]["ports"]) == 1
    relay["vipPorts"] = True
    objects = render({"groups": 2, "retiredGroups": ["RaftNode00"], "relay": relay})
    ports = objects["Service", "mqrelay"]["spec"]["ports"]
    assert [(port["port"], port["nodePort"]) for port in ports] == [
        (port, port + 22000) for port in (8080, 8078, 8090, 8088)
    ]
    [container] = pod_of(objects["Deployment", "mqrelay"])["containers"]
    env = {variable["name"]: variable["value"] for variable in container["env"]}
    keys = {k.removeprefix("SETTING_"): v for k, v in env.items() if k.startswith("SETTING_")}
    config, warnings = read_config(None, keys, env).checked()
    assert (config.port, config.group_ports["RaftNode01"], warnings) == (8080, 8090, [])
    assert config.access_address == routed


@pytest.mark.parametrize(("size", "is_small"), [("500M", True), ("3.5Gi", True), ("20Gi", False)])
def test_a_small_volume_is_named_without_a_change_of_the_immutable_claims(render, size, is_small):
    broker = render({"broker": {"storage": {"size": size}}})["StatefulSet", "broker"]
    [container] = pod_of(broker)["containers"]
    assert ({"name": "FIRST_VOLUME_SIZE", "value": size} in container["env"]) == is_small
    assert broker["spec"]["volumeClaimTemplates"][0]["metadata"] == {"name": "store"}
