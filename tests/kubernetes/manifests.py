"""Checks the Helm chart without Kubernetes: `helm lint`, and what it renders for several sets of values.

The environment names the programs: HELM, KUBERNETES_VALIDATE and CAPSTAN_BIN.
"""

import base64
import copy
import json
import os
import re
import shutil
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from rendering import CHART, ROOT, Release, run, template, variables

DOMAIN = "shop.svc.cluster.local"
EVERYTHING: dict[str, Any] = {
    "shards": 5,
    "replicas": 2,
    "writeSafety": "strict",
    "placement": "preferred",
    "image": {"tag": "1.2.3", "pullSecrets": ["registry"]},
    "meta": {"servers": 5},
    "storage": {"className": "fast"},
    "nodeSettings": {"maxmemory": 2_000_000_000, "activedefrag": False},
    "clusterSettings": {"min-in-sync": 2},
    "extraEnv": [{"name": "CAPSTAN_LOG_FORMAT", "value": "json"}],
    "nodeSelector": {"pool": "stores"},
    "tolerations": [{"key": "stores", "operator": "Exists"}],
    "tls": {"enabled": True},
    "external": {"domain": "cache.example", "loadBalancerSourceRanges": ["192.0.2.0/24"]},
    "gateway": {
        "enabled": True,
        "type": "LoadBalancer",
        "annotations": {"scheme": "internal"},
        "loadBalancerSourceRanges": ["198.51.100.0/24"],
        "hosts": ["redis.example"],
    },
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "backup": {"enabled": True, "url": "s3://bucket/cache", "existingSecret": "s3", "env": {"AWS_REGION": "eu-west-1"}},
}
SMALLEST: dict[str, Any] = {
    "shards": 1,
    "replicas": 0,
    "meta": {"servers": 1},
    "gateway": {"enabled": False},
    "auth": {"existingSecret": "own-auth"},
    "tls": {"enabled": True, "existingSecret": "own-tls"},
}
PLAIN = {"plain": True, "replicas": 2, "console": {"enabled": True}, "networkPolicy": {"enabled": True}}


def additions(name: str) -> dict[str, Any]:
    """Returns the values that meta and data pods both have, each marked with `name`."""
    requirement = {"matchExpressions": [{"key": name, "operator": "Exists"}]}
    return {
        "extraEnv": [{"name": "ADDED", "value": name}],
        "extraVolumes": [{"name": name, "emptyDir": {}}],
        "extraVolumeMounts": [{"name": name, "mountPath": "/added"}],
        "initContainers": [{"name": f"{name}-init", "image": "tool"}],
        "sidecars": [{"name": f"{name}-sidecar", "image": "tool"}],
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [requirement]}}},
        "topologySpreadConstraints": [{"topologyKey": name, "maxSkew": 2, "whenUnsatisfiable": "DoNotSchedule"}],
        "readinessProbe": {"timeoutSeconds": len(name)},
        "livenessProbe": {"failureThreshold": len(name)},
        "storage": {"enabled": False},
    }


PEERS = {name: [{"namespaceSelector": {"matchLabels": {"role": name}}}] for name in ("clients", "metrics", "console")}
DIGEST = "sha256:" + "0" * 64
ADAPTED: dict[str, Any] = additions("for-data") | {
    "meta": additions("for-the-meta"),
    "fullnameOverride": "store",
    "global": {"imageRegistry": "mirror.example:5000", "imagePullSecrets": ["mirror", {"name": "other"}]},
    "image": {"tag": "1", "digest": DIGEST, "pullSecrets": ["own"]},
    "podLabels": {"team": "shop", "app.kubernetes.io/name": "other"},
    "openShift": True,
    "podSecurityContext": {"supplementalGroups": [5]},
    "containerSecurityContext": {"readOnlyRootFilesystem": False},
    "serviceAccount": {"create": True, "annotations": {"role": "backups"}},
    "ipv6": False,
    "auth": {"existingSecret": "own", "passwordKey": "pass", "clusterSecretKey": "peers", "usersSecret": "acl", "usersKey": "rules"},
    "tls": {"enabled": True, "existingSecret": "own-tls", "certificateKey": "cert", "privateKeyKey": "key", "caKey": "ca"},
    "console": {"enabled": True, "hosts": ["console.example"]},
    "networkPolicy": {"enabled": True, **PEERS},
    "prometheusRule": {"enabled": True, "labels": {"release": "prometheus"}},
    "backup": {"enabled": True, "url": "s3://bucket/cache", **{key: additions("ca")[key] for key in ("extraVolumes", "extraVolumeMounts")}},
}
default, everything, smallest, plain, adapted = (Release(values) for values in ({}, EVERYTHING, SMALLEST, PLAIN, ADAPTED))
rendered = Release({"tls": {"enabled": True}}, None)
RELEASES = [default, everything, smallest, plain, adapted, rendered]


class Chart(unittest.TestCase):
    def test_lint_passes(self) -> None:
        for release in RELEASES:
            done = run(os.environ["HELM"], "lint", "--strict", CHART, "--values=-", stdin=json.dumps(release.values))
            self.assertEqual(done.returncode, 0, done.stdout)

    def test_objects_fit_the_kubernetes_schema(self) -> None:
        objects = [found for release in RELEASES for found in release.objects if "coreos" not in found["apiVersion"]]
        with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
            # The external Services differ only in a number.
            yaml.safe_dump_all([found for found in objects if not re.search(r"-data-[1-9]", found["metadata"]["name"])], file)
            file.flush()
            done = run(os.environ["KUBERNETES_VALIDATE"], "--strict", file.name)
        self.assertEqual(done.returncode, 0, done.stdout)

    def test_namespaced_objects_name_their_namespace(self) -> None:
        for found in (found for release in RELEASES for found in release.objects):
            wanted = None if found["kind"].startswith("ValidatingAdmissionPolicy") else "shop"
            self.assertEqual(found["metadata"].get("namespace"), wanted, found["metadata"]["name"])

    def test_program_accepts_every_command_line(self) -> None:
        for container in (container for release in RELEASES for container in release.containers()):
            words = [word.replace("$(POD_INDEX)", "1") for word in container["args"]]
            end = words.index("--") if "--" in words else len(words)
            done = run(os.environ["CAPSTAN_BIN"], *words[:end], "--help")
            self.assertEqual(done.returncode, 0, f"{words}: {done.stderr}")

    def test_version_is_that_of_the_program(self) -> None:
        version = run(os.environ["CAPSTAN_BIN"], "--version").stdout.split()[1]
        self.assertEqual(default.container("node")["image"], f"registry.example/capstan:{version}")

    def test_jobs_keep_exactly_the_pods_of_the_shape(self) -> None:
        for release, shards, replicas, servers in [(default, 3, 1, 3), (everything, 5, 2, 5), (smallest, 1, 0, 1), (plain, 1, 2, 3)]:
            count = shards * (1 + replicas)
            self.assertEqual(release.one("StatefulSet", "data")["spec"]["replicas"], count)
            self.assertEqual(release.one("StatefulSet", "meta")["spec"]["replicas"], servers)
            wanted = [f"--shards={shards}", f"--replicas={replicas}", f"--meta-servers={servers}"]
            wanted += [f"--keep=cache-capstan-data-{ordinal}" for ordinal in range(count)]
            for component in ("shape", "scale-in"):
                words = release.container(component)["args"]
                self.assertEqual([word for word in words if re.match("--(shards|replicas|meta-servers|keep)=", word)], wanted)

    def test_forming_is_no_hook_and_sets_write_safety_first(self) -> None:
        job = everything.one("Job", "shape")
        self.assertNotIn("annotations", job["metadata"])
        settings = [container["args"][-2:] for container in job["spec"]["template"]["spec"]["initContainers"]]
        self.assertEqual(settings[:-1], [["min-in-sync", "2"], ["write-safety", "strict"]])
        self.assertEqual(default.one("Job", "scale-in")["metadata"]["annotations"]["helm.sh/hook"], "pre-rollback")
        self.assertIn("--until=retired", default.container("scale-in")["args"])

    def test_scaling_restarts_no_pod_and_runs_a_new_job(self) -> None:
        scaled = Release({"shards": 5, "replicas": 2, "writeSafety": "strict"})
        for component in ("meta", "data"):
            before, after = (release.one("StatefulSet", component)["spec"]["template"] for release in (default, scaled))
            self.assertEqual(before, after)
        self.assertNotEqual(*(release.one("Job", "shape")["metadata"]["name"] for release in (default, scaled)))

    def test_servers_use_full_host_names(self) -> None:
        addresses = [f"cache-capstan-meta-{number}.cache-capstan-meta.{DOMAIN}:7050" for number in (1, 2, 3)]
        self.assertIn(f"--peers=1@{addresses[0]},2@{addresses[1]},3@{addresses[2]}", default.container("meta")["args"])
        self.assertEqual({variables(container)["CAPSTAN_META"] for container in default.containers()}, {",".join(addresses)})
        self.assertIn(f"--cluster-announce-hostname=$(POD_NAME).cache-capstan-data.{DOMAIN}", default.container("node")["args"])

    def test_only_the_client_service_follows_readiness(self) -> None:
        for component, pods, publishes in [("client", "data", False), ("data", "data", True), ("meta", "meta", True)]:
            service = everything.one("Service", component)["spec"]
            self.assertEqual(everything.selected(service["selector"]), [pods])
            self.assertEqual(service.get("publishNotReadyAddresses", False), publishes)

    def test_gateway_service_leads_to_the_ready_data_pods(self) -> None:
        for release in (default, plain):
            service, node = release.one("Service", "gateway")["spec"], release.container("node")
            self.assertEqual((release.selected(service["selector"]), service["type"]), (["data"], "ClusterIP"))
            self.assertNotIn("publishNotReadyAddresses", service)
            self.assertEqual(service["ports"], [{"name": "gateway", "port": 6379, "targetPort": "gateway"}])
            self.assertIn({"name": "gateway", "containerPort": int(variables(node)["CAPSTAN_GATEWAY_PORT"])}, node["ports"])
            # An image without a gateway would refuse a flag.
            self.assertNotIn("gateway", " ".join(node["args"]))
        outside = everything.one("Service", "gateway")
        self.assertEqual((outside["spec"]["type"], outside["spec"]["loadBalancerSourceRanges"]), ("LoadBalancer", ["198.51.100.0/24"]))
        self.assertEqual(outside["metadata"]["annotations"], {"scheme": "internal"})

    def test_stopping_pod_serves_five_more_seconds(self) -> None:
        self.assertEqual(default.container("node")["lifecycle"], {"preStop": {"exec": {"command": ["sleep", "5"]}}})
        self.assertEqual(*(it.pod("data")["terminationGracePeriodSeconds"] - delay for it, delay in [(default, 5), (smallest, 0)]))

    def test_gateway_can_be_turned_off(self) -> None:
        release = Release({"gateway": {"enabled": False}, "networkPolicy": {"enabled": True}})
        self.assertNotRegex(json.dumps(release.objects), r"(?i)gateway|preStop|\b6380\b")

    def test_plain_group_is_reached_through_sentinel(self) -> None:
        self.assertLessEqual({"--plain", "--sentinel-port=26379"}, set(plain.container("node")["args"]))
        self.assertEqual(plain.one("Service", "client")["spec"]["ports"], [{"name": "sentinel", "port": 26379}])
        self.assertNotIn("--plain", default.container("node")["args"])

    def test_each_statefulset_has_a_budget_and_keeps_its_claims(self) -> None:
        for component in ("meta", "data"):
            budget = everything.one("PodDisruptionBudget", component)["spec"]
            self.assertEqual((everything.selected(budget["selector"]["matchLabels"]), budget["maxUnavailable"]), ([component], 1))
            policy = everything.one("StatefulSet", component)["spec"]["persistentVolumeClaimRetentionPolicy"]
            self.assertEqual(set(policy.values()), {"Retain"})

    def test_placement_binds_meta_pods_but_never_data_pods(self) -> None:
        for release, rule in [(default, "required"), (everything, "preferred")]:
            meta, data = (release.one("StatefulSet", component)["spec"]["template"]["spec"] for component in ("meta", "data"))
            self.assertEqual(list(meta["affinity"]["podAntiAffinity"]), [f"{rule}DuringSchedulingIgnoredDuringExecution"])
            spread = {found["topologyKey"]: found["whenUnsatisfiable"] for found in data["topologySpreadConstraints"]}
            self.assertEqual(spread, {"kubernetes.io/hostname": "ScheduleAnyway", "topology.kubernetes.io/zone": "ScheduleAnyway"})

    def test_containers_are_unprivileged(self) -> None:
        for pod in everything.pods():
            self.assertTrue(pod["spec"]["securityContext"]["runAsNonRoot"])
            self.assertFalse(pod["spec"]["automountServiceAccountToken"])
        for container in everything.containers():
            wanted = {"allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]}}
            self.assertEqual(container["securityContext"], wanted)

    def test_secrets_are_random_and_appear_only_in_secrets(self) -> None:
        data = everything.one("Secret", "auth")["data"]
        self.assertFalse(set(data.values()) & set(default.one("Secret", "auth")["data"].values()))
        others = json.dumps([found for found in everything.objects if found["kind"] != "Secret"])
        for text in [*(base64.b64decode(value).decode() for value in data.values()), "$(CAPSTAN_REQUIREPASS)", "ca.key"]:
            self.assertNotIn(text, others)

    def test_existing_secrets_replace_the_generated_ones(self) -> None:
        self.assertEqual(smallest.all("Secret"), [])
        for pod in smallest.pods():
            sources = pod["spec"]["volumes"][0]["projected"]["sources"]
            self.assertEqual([source["secret"]["name"] for source in sources], ["own-auth", "own-tls"])

    def test_certificate_is_valid_for_every_name_that_clients_dial(self) -> None:
        data = {key: base64.b64decode(value).decode() for key, value in everything.one("Secret", "tls")["data"].items()}
        with tempfile.NamedTemporaryFile("w") as ca:
            ca.write(data["ca.crt"])
            ca.flush()
            gateway = ["cache-capstan-gateway", f"cache-capstan-gateway.{DOMAIN}", "redis.example"]
            for host in [*gateway, "cache-capstan", f"cache-capstan.{DOMAIN}", "cache-capstan-data-14.cache.example", "other.example"]:
                done = run("openssl", "verify", "-CAfile", ca.name, "-verify_hostname", host, stdin=data["tls.crt"])
                self.assertEqual(done.returncode == 0, host != "other.example", host)
        self.assertIn("--port=0", everything.container("node")["args"])
        self.assertEqual({variables(container)["CAPSTAN_TLS_CLUSTER"] for container in everything.containers()}, {"yes"})

    def test_outside_clients_get_a_service_for_each_pod(self) -> None:
        self.assertEqual(default.all("Service", "external"), [])
        self.assertIn("--cluster-announce-hostname=$(POD_NAME).cache.example", everything.container("node")["args"])
        routes = {
            service["metadata"]["annotations"]["external-dns.alpha.kubernetes.io/hostname"]: list(service["spec"]["selector"].values())
            for service in everything.all("Service", "external")
        }
        pods = [f"cache-capstan-data-{ordinal}" for ordinal in range(15)]
        self.assertEqual(routes, {f"{pod}.cache.example": [pod] for pod in pods})

    def test_settings_keep_their_spelling(self) -> None:
        found = variables(everything.container("node"))
        self.assertEqual([found[f"CAPSTAN_{name}"] for name in ("MAXMEMORY", "ACTIVEDEFRAG", "LOG_FORMAT")], ["2000000000", "no", "json"])

    def test_backups_and_monitoring_are_optional(self) -> None:
        self.assertEqual(default.all("CronJob") + default.all("ServiceMonitor"), [])
        backup = everything.container("backup")
        self.assertEqual(backup["args"], ["backup", "schedule", "s3://bucket/cache", "--once", "--every=24h", "--keep=7"])
        self.assertEqual((backup["envFrom"], variables(backup)["AWS_REGION"]), ([{"secretRef": {"name": "s3"}}], "eu-west-1"))
        monitor = everything.one("ServiceMonitor")
        self.assertEqual(monitor["metadata"]["labels"]["release"], "prometheus")
        self.assertEqual(monitor["spec"]["endpoints"][0]["relabelings"][0]["replacement"], "capstan/shop/cache")

    def test_only_data_pods_get_the_login_for_the_other_cluster(self) -> None:
        self.assertNotIn("standby", json.dumps(default.all("StatefulSet")))
        standby = {"user": "link", "existingSecret": "link", "passwordKey": "word", "tls": True, "caSecret": "east-ca"}
        paired = Release({"standby": standby | {"addressMap": {"a:6379": "b:7000", "c": "d"}}})
        node, folder = paired.container("node"), "/run/secrets/capstan-standby"
        flags = dict(word.removeprefix("--standby-").split("=", 1) for word in node["args"] if word.startswith("--standby-"))
        files = {"password-file": f"{folder}/standby-password", "tls-ca-cert-file": f"{folder}/ca.crt"}
        self.assertEqual(flags, files | {"user": "link", "tls": "yes", "address-map": "a:6379=b:7000,c=d"})
        self.assertIn({"name": "standby", "mountPath": folder, "readOnly": True}, node["volumeMounts"])
        (volume,) = (found for found in paired.pod("data")["volumes"] if found["name"] == "standby")
        password = {"name": "link", "items": [{"key": "word", "path": "standby-password"}]}
        ca = {"name": "east-ca", "items": [{"key": "ca.crt", "path": "ca.crt"}]}
        self.assertEqual(volume["projected"]["sources"], [{"secret": password}, {"secret": ca}])
        self.assertNotIn("standby", json.dumps([paired.pod("meta"), paired.pod("shape"), paired.pod("test")]))
        certified = Release({"standby": {"tls": True, "certificateSecret": "east-client"}})
        self.assertIn(f"--standby-tls-key-file={folder}/tls.key", certified.container("node")["args"])
        self.assertIn({"name": "standby", "mountPath": folder, "readOnly": True}, certified.container("node")["volumeMounts"])
        self.assertIn("east-client", json.dumps(certified.pod("data")["volumes"]))

    def test_bad_values_are_refused(self) -> None:
        cases: list[tuple[dict[str, Any], str]] = [
            ({"shards": 0}, "shards"),
            ({"shard": 3}, "shard"),
            ({"replicas": "one"}, "replicas"),
            ({"writeSafety": "safe"}, "writeSafety"),
            ({"meta": {"servers": 2}}, "servers"),
            ({"writeSafety": "strict", "replicas": 0}, "min-in-sync"),
            ({"backup": {"enabled": True}}, "backup.url"),
            ({"nodeSettings": {"port": 7000}}, "sets port itself"),
            ({"nodeSettings": {"gateway-port": 7000}}, "sets gateway-port itself"),
            ({"nodeSettings": {"availability-zone": "a"}}, "sets availability-zone itself"),
            ({"nodeSettings": {"maxmemory": "1Gi"}}, "1gb"),
            ({"nodeSettings": {"requirepass": "visible"}}, "auth.existingSecret"),
            ({"clusterSettings": {"maxmemory-policy": "allkeys-lru"}}, "move it to nodeSettings"),
            ({"nodeSettings": {"standby-user": "link"}}, "values under standby"),
            ({"standby": {"password": "visible"}}, "password"),
            ({"standby": {"caSecret": "east-ca"}}, "standby.tls"),
            ({"auth": {"passwordKey": "pass"}}, "auth.existingSecret"),
            ({"tls": {"caKey": "ca"}}, "tls.existingSecret"),
            ({"storage": {"enabled": False}, "replicas": 0}, "lose a shard"),
            ({"meta": {"storage": {"enabled": False}, "servers": 1}}, "lose the cluster"),
            ({"podSecurityContext": {"enabled": True}}, "remove podSecurityContext.enabled"),
            ({"readinessProbe": {"enabled": True}}, "remove readinessProbe.enabled"),
            ({"meta": {"livenessProbe": {"enabled": False}}}, "remove meta.livenessProbe.enabled"),
            ({"fullnameOverride": "x" * 41}, "40 characters"),
            ({"console": {"hosts": ["https://console.example"]}}, "hosts"),
        ]
        for values, hint in cases:
            done = template(values)
            self.assertNotEqual(done.returncode, 0, values)
            self.assertIn(hint, done.stderr)
        Release({"writeSafety": "strict", "replicas": 0, "clusterSettings": {"min-in-sync": 0}})

    def test_copied_files_match_their_sources(self) -> None:
        alerts = (ROOT / "packaging/monitoring/alerts.yml").read_text()
        self.assertEqual(adapted.one("PrometheusRule")["spec"], yaml.safe_load(alerts))
        section = (ROOT / "docs/reference/configuration.md").read_text().partition("## Cluster-wide settings")[2]
        names = [name for cell in re.findall(r"^\| (`.*?) \|", section, re.MULTILINE) for name in re.findall("`(.*?)`", cell)]
        self.assertEqual(Path(CHART, "files/cluster-settings.txt").read_text().split(), sorted(names), "update files/cluster-settings.txt")


class Signals(unittest.TestCase):
    def test_job_ends_only_when_the_cluster_has_its_shape(self) -> None:
        pod = default.pod("shape")
        self.assertEqual([found["name"] for found in pod["initContainers"]], ["write-safety", "shape"])
        self.assertEqual([found["args"] for found in pod["containers"]], [["autopilot", "--wait=24h"]])

    def test_helm_test_fails_on_warnings_unless_the_values_cause_them(self) -> None:
        self.assertEqual(default.container("check")["args"], ["check", "--strict"])
        for release in (everything, Release({"replicas": 0}), Release({"meta": {"servers": 1}}), Release({"jobs": {"strictTest": False}})):
            self.assertEqual(release.container("check")["args"], ["check"])

    def test_helm_test_fails_on_an_invalid_cluster_setting(self) -> None:
        for value, code in [("2mb", 0), ("fast", 1)]:
            words = Release({"clusterSettings": {"migration-rate": value}}).pod("test")["initContainers"][0]["args"]
            self.assertEqual(run(os.environ["CAPSTAN_BIN"], *words).returncode, code, words)


class Upgrades(unittest.TestCase):
    def test_secrets_are_kept(self) -> None:
        for before in (everything, rendered):
            self.assertEqual(Release(before.values, before.objects).all("Secret"), before.all("Secret"))

    def test_named_secret_leaves_the_release_but_stays_in_use(self) -> None:
        self.assertEqual(default.one("Secret")["metadata"]["annotations"]["helm.sh/resource-policy"], "keep")
        named = Release({"auth": {"existingSecret": "cache-capstan-auth"}}, default.objects)
        self.assertEqual((named.all("Secret"), named.all("StatefulSet")), ([], default.all("StatefulSet")))

    def test_pods_are_emptied_before_they_are_removed(self) -> None:
        smaller = Release({"shards": 2, "serviceAccount": {"create": True}}, default.objects)
        self.assertEqual(smaller.one("Job", "scale-in")["metadata"]["annotations"]["helm.sh/hook"], "pre-rollback,pre-upgrade")
        self.assertNotIn("serviceAccountName", smaller.pod("scale-in"))
        self.assertEqual(Release(smaller.values, smaller.objects).pod("scale-in")["serviceAccountName"], "cache-capstan")

    def test_fixed_values_cannot_change(self) -> None:
        changes: list[Any] = [{"plain": True}, {"meta": {"servers": 5}}, {"tls": {"enabled": True}}, {"fullnameOverride": "other"}]
        for values in changes:
            self.assertIn("cannot change", template(values, default.objects).stderr)

    def test_reinstall_needs_the_fixed_values_of_the_kept_secret(self) -> None:
        kept = default.all("Secret")
        changes: list[Any] = [{"plain": True}, {"meta": {"servers": 5}}, {"tls": {"enabled": True}}]
        for values in changes:
            self.assertIn("start afresh: kubectl -n shop delete pvc,secret", template(values, kept).stderr)
        self.assertEqual(Release({"shards": 4}, kept).all("Secret"), kept)
        # Chart 0.4.0 recorded nothing.
        Release({"plain": True}, [kept[0] | {"metadata": {"name": "cache-capstan-auth"}}])

    def test_claims_cannot_change(self) -> None:
        for field, value in [("enabled", False), ("size", "2G")]:
            self.assertIn(f" storage.{field} is", template({"storage": {field: value}}, default.objects).stderr)
            self.assertIn(f"meta.storage.{field} is", template({"meta": {"storage": {field: value}}}, default.objects).stderr)
        self.assertIn("storage.enabled is false", template({}, Release({"storage": {"enabled": False}}).objects).stderr)

    def test_size_may_be_written_differently(self) -> None:
        installed = copy.deepcopy(default.one("StatefulSet", "data"))
        for size, stored in [("1.5Gi", "1536Mi"), ("0.1Gi", "107374182400m"), ("1000M", "1G"), ("1.1M", "1100k"), ("1024Gi", "1Ti")]:
            installed["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] = stored
            Release({"storage": {"size": size}}, [installed])

    def test_reused_values_may_lack_all_that_is_optional(self) -> None:
        schema = json.loads(Path(CHART, "values.schema.json").read_text())

        def required(values: Any, rules: Any) -> Any:
            rules = schema["definitions"][rules["$ref"].rpartition("/")[2]] if "$ref" in rules else rules
            return {key: required(values[key], rules["properties"][key]) for key in rules["required"]} if "required" in rules else values

        with tempfile.TemporaryDirectory() as chart:
            shutil.copytree(CHART, chart, dirs_exist_ok=True)
            defaults = Path(chart, "values.yaml")
            defaults.write_text(json.dumps(required(yaml.safe_load(defaults.read_text()), schema)))
            reused = Release(EVERYTHING, everything.objects, chart=chart)
            self.assertEqual(Release({}, chart=chart).all("Service", "gateway"), [])
            turned_on = Release({"gateway": {"enabled": True}, "tls": {"enabled": True}}, chart=chart)
            self.assertEqual(turned_on.one("Service", "gateway")["spec"], default.one("Service", "gateway")["spec"])
        current = Release(EVERYTHING | {"ipv6": False}, everything.objects)
        self.assertEqual(*([found for found in it.objects if "-shape-" not in found["metadata"]["name"]] for it in (reused, current)))

    def test_additions_leave_immutable_fields_alone(self) -> None:
        values = {key: value for key, value in ADAPTED.items() if key not in ("fullnameOverride", "storage", "meta")}
        for before, after in zip(default.all("StatefulSet"), Release(values).all("StatefulSet"), strict=True):
            self.assertEqual(before["spec"] | {"template": None}, after["spec"] | {"template": None})


class RenderOnly(unittest.TestCase):
    def test_generated_secrets_cannot_be_replaced(self) -> None:
        for component in ("auth", "tls"):
            secret, usual = rendered.one("Secret", component), everything.one("Secret", component)
            self.assertEqual((secret["immutable"], usual.get("immutable")), (True, None))
            self.assertNotEqual(secret["type"], usual["type"])

    def test_pruning_spares_secrets_and_servers(self) -> None:
        option = "argocd.argoproj.io/sync-options"
        for secret in rendered.all("Secret"):
            annotations = secret["metadata"]["annotations"]
            self.assertEqual(annotations[option], "Prune=false,Delete=false")
            self.assertEqual(annotations["kustomize.toolkit.fluxcd.io/prune"], "disabled")
        self.assertEqual([found["metadata"]["annotations"][option] for found in rendered.all("StatefulSet")], ["Prune=confirm"] * 2)
        self.assertEqual({found["metadata"]["annotations"][option] for found in everything.all("Service", "external")}, {"PruneLast=true"})

    def test_reverted_values_run_the_job_again(self) -> None:
        job = rendered.one("Job")
        self.assertEqual(job["metadata"]["annotations"]["argocd.argoproj.io/hook"], "Sync")
        self.assertIn("ttlSecondsAfterFinished", job["spec"])
        self.assertNotIn("ttlSecondsAfterFinished", default.one("Job", "shape")["spec"])

    def test_ttl_of_the_job_can_be_changed_or_omitted(self) -> None:
        for seconds in (0, 600, None):
            job = Release({"jobs": {"ttlSecondsAfterFinished": seconds}}, None).one("Job")["spec"]
            self.assertEqual(job.get("ttlSecondsAfterFinished"), seconds)

    def test_changed_settings_show_outside_of_hooks(self) -> None:
        changes: list[Any] = [{"writeSafety": "strict"}, {"clusterSettings": {"hold-limit": 1}}, {"shards": 2, "replicas": 2}]
        for values in changes:
            changed = Release(rendered.values | values, None)
            self.assertNotEqual(changed.one("StatefulSet", "data"), rendered.one("StatefulSet", "data"))
            self.assertNotEqual(changed.one("Pod")["metadata"]["name"], rendered.one("Pod")["metadata"]["name"])

    def test_each_apply_clears_the_confirmation_and_states_the_shape(self) -> None:
        annotations = rendered.one("StatefulSet", "data")["metadata"]["annotations"]
        self.assertEqual((annotations["capstan/emptied"], annotations["capstan/shape"]), ("", "--shards=3 --replicas=1"))
        message = rendered.one("ValidatingAdmissionPolicy", "guard")["spec"]["validations"][-1]["messageExpression"]
        self.assertRegex(message, r"^'cache-capstan-data-' .* and later pods may hold data.*capstan/shape")

    def test_job_and_client_service_are_compared_with_the_meta_statefulset(self) -> None:
        policy, binding = (rendered.one(f"ValidatingAdmissionPolicy{suffix}", "fixed-values") for suffix in ("", "Binding"))
        meta = rendered.one("StatefulSet", "meta")["metadata"]
        self.assertEqual(binding["spec"]["policyName"], policy["metadata"]["name"])
        self.assertEqual(binding["spec"]["paramRef"], {"name": meta["name"], "namespace": "shop", "parameterNotFoundAction": "Allow"})
        fixed = {key: value for key, value in meta["annotations"].items() if key.startswith("capstan/")}
        self.assertEqual({re.findall("'(.*?)'", rule["expression"])[0] for rule in policy["spec"]["validations"]}, set(fixed))
        selector = policy["spec"]["matchConstraints"]["objectSelector"]["matchLabels"]
        for found in (rendered.one("Job"), rendered.one("Service", "client")):
            self.assertLessEqual(fixed.items(), found["metadata"]["annotations"].items())
            self.assertLessEqual(selector.items(), found["metadata"]["labels"].items())

    def test_own_secrets_make_the_output_repeatable(self) -> None:
        self.assertEqual(Release(ADAPTED, None).objects, Release(ADAPTED, None).objects)

    def test_admission_policy_replaces_the_scale_in_job(self) -> None:
        policy = rendered.one("ValidatingAdmissionPolicy", "guard")
        self.assertEqual(rendered.one("ValidatingAdmissionPolicyBinding", "guard")["spec"]["policyName"], policy["metadata"]["name"])
        (rule,) = policy["spec"]["matchConstraints"]["resourceRules"]
        self.assertEqual(rule["resourceNames"], [found["metadata"]["name"] for found in rendered.all("StatefulSet")])
        self.assertEqual(rendered.all("Job", "scale-in"), [])
        for release in (default, Release({"admissionPolicy": False}, None), Release({}, None, "--kube-version=1.29.0")):
            self.assertEqual(release.all("ValidatingAdmissionPolicy"), [])


class Adaptations(unittest.TestCase):
    def test_servers_listen_on_both_families_unless_told_not_to(self) -> None:
        for release, node, meta in [(default, "* -::*", "::"), (adapted, "0.0.0.0", "0.0.0.0")]:
            self.assertIn(f"--bind={node}", release.container("node")["args"])
            self.assertIn(f"--bind={meta}", release.container("meta")["args"])

    def test_security_contexts_are_adjustable(self) -> None:
        ids = {"runAsUser", "runAsGroup", "fsGroup"}
        usual = default.pod("data")["securityContext"]
        self.assertEqual({usual[key] for key in ids}, {10001})
        for pod in adapted.pods():
            self.assertEqual(pod["spec"]["securityContext"], {key: usual[key] for key in usual.keys() - ids} | {"supplementalGroups": [5]})
        for container in adapted.containers():
            self.assertEqual(container["securityContext"], default.container("node")["securityContext"] | {"readOnlyRootFilesystem": False})
        changed = Release({"podSecurityContext": {"runAsUser": 5, "runAsGroup": None}}).pod("meta")["securityContext"]
        self.assertEqual([changed.get(key, "absent") for key in sorted(ids)], [10001, "absent", 5])

    def test_own_handler_replaces_that_of_a_probe(self) -> None:
        handler = {"tcpSocket": {"port": "metrics"}}
        probe = Release({"livenessProbe": handler}).container("node")["livenessProbe"]
        self.assertEqual(probe, handler | {"timeoutSeconds": 5, "failureThreshold": 6})

    def test_additions_reach_their_own_pods(self) -> None:
        for component, name, values in [("data", "node", ADAPTED), ("meta", "meta", ADAPTED["meta"])]:
            pod, server = adapted.pod(component), adapted.container(name)
            self.assertEqual(pod["containers"], [server, *values["sidecars"]])
            for field in ("initContainers", "topologySpreadConstraints"):
                self.assertEqual(pod[field], values[field])
            self.assertEqual(pod["affinity"], default.pod(component).get("affinity", {}) | values["affinity"])
            self.assertIn(values["extraVolumes"][0], pod["volumes"])
            self.assertEqual([server["env"][-1:], server["volumeMounts"][-1:]], [values["extraEnv"], values["extraVolumeMounts"]])
            for probe in ("readinessProbe", "livenessProbe"):
                self.assertEqual(server[probe], default.container(name)[probe] | values[probe])
            self.assertIn({"name": "data", "emptyDir": {}}, pod["volumes"])
            self.assertNotIn("volumeClaimTemplates", adapted.one("StatefulSet", component)["spec"])
        self.assertEqual(adapted.pod("backup")["volumes"][-1:], ADAPTED["backup"]["extraVolumes"])
        self.assertEqual(adapted.container("backup")["volumeMounts"][-1:], ADAPTED["backup"]["extraVolumeMounts"])

    def test_names_labels_and_account_apply_to_every_pod(self) -> None:
        self.assertEqual({found["metadata"]["name"].partition("-")[0] for found in adapted.objects}, {"store"})
        self.assertEqual(adapted.one("ServiceAccount")["metadata"]["annotations"], {"role": "backups"})
        self.assertEqual(adapted.selected({"team": "shop", "app.kubernetes.io/name": "capstan"}), adapted.selected({}))
        self.assertEqual({adapted.pod(name)["serviceAccountName"] for name in ("data", "meta", "shape", "test", "backup")}, {"store"})
        named = Release({"serviceAccount": {"name": "own"}})
        self.assertEqual(({pod["spec"]["serviceAccountName"] for pod in named.pods()}, named.all("ServiceAccount")), ({"own"}, []))

    def test_job_annotations_reach_every_pod_that_must_complete(self) -> None:
        release = Release({"jobs": {"podAnnotations": {"inject": "false"}}, "backup": EVERYTHING["backup"]})
        marked = [pod["metadata"] for pod in release.pods() if pod["metadata"]["annotations"].get("inject") == "false"]
        self.assertEqual({found["labels"]["app.kubernetes.io/component"] for found in marked}, {"shape", "scale-in", "test", "backup"})

    def test_global_registry_replaces_that_of_the_image(self) -> None:
        self.assertEqual({found["image"] for found in adapted.containers()}, {f"mirror.example:5000/capstan:1@{DIGEST}"})
        self.assertEqual([secret["name"] for secret in adapted.pod("data")["imagePullSecrets"]], ["own", "mirror", "other"])
        for repository in ("team/capstan", "localhost/team/capstan", "registry:5000/team/capstan"):
            release = Release({"global": {"imageRegistry": "mirror.example"}, "image": {"repository": repository, "tag": "1"}})
            self.assertEqual(release.container("node")["image"], "mirror.example/team/capstan:1")

    def test_secrets_may_have_other_keys(self) -> None:
        volumes = {volume["name"]: volume for volume in adapted.pod("data")["volumes"]}
        keys = {item["path"]: item["key"] for source in volumes["secrets"]["projected"]["sources"] for item in source["secret"]["items"]}
        self.assertEqual(keys, {"cluster-secret": "peers", "tls.crt": "cert", "tls.key": "key", "ca.crt": "ca"})
        node = adapted.container("node")
        self.assertEqual(variables(node)["CAPSTAN_REQUIREPASS"], {"secretKeyRef": {"name": "own", "key": "pass"}})
        users, mount = volumes["users"]["secret"], next(found for found in node["volumeMounts"] if found["name"] == "users")
        self.assertEqual((users["secretName"], users["items"][0]["key"]), ("acl", "rules"))
        self.assertIn(f"--aclfile={mount['mountPath']}/{users['items'][0]['path']}", node["args"])

    def test_console_has_a_service_only_with_tls(self) -> None:
        self.assertEqual(["--console-port=7080" in it.container("meta")["args"] for it in (default, plain, adapted)], [False, True, True])
        self.assertEqual(plain.all("Service", "console"), [])
        self.assertEqual(adapted.selected(adapted.one("Service", "console")["spec"]["selector"]), ["meta"])
        self.assertRegex(adapted.container("meta")["args"][-1], rf"^--console-hosts=.*,store-console\.{DOMAIN},console\.example$")
        upgraded = Release(EVERYTHING | {"console": ADAPTED["console"]}, everything.objects)
        before, after = (release.one("Secret", "tls")["data"] for release in (everything, upgraded))
        self.assertEqual(before["ca.crt"], after["ca.crt"])
        done = run("openssl", "x509", "-noout", "-checkhost", "console.example", stdin=base64.b64decode(after["tls.crt"]).decode())
        self.assertIn("does match", done.stdout)

    def test_network_policy_admits_own_pods_and_the_named_peers(self) -> None:
        self.assertEqual(default.all("NetworkPolicy") + default.all("PrometheusRule") + default.all("ServiceAccount"), [])
        policy = adapted.one("NetworkPolicy")["spec"]
        own, *others = policy["ingress"]
        self.assertEqual(own, {"from": [{"podSelector": policy["podSelector"]}]})
        self.assertEqual(adapted.selected(policy["podSelector"]["matchLabels"]), adapted.selected({}))
        admitted = {port["port"]: rule["from"] for rule in others for port in rule["ports"]}
        self.assertEqual(admitted, {6379: PEERS["clients"], 6380: PEERS["clients"], 9300: PEERS["metrics"], 7080: PEERS["console"]})
        for_clients = {"ports": [{"port": 6379}, {"port": 26379}, {"port": 6380}], "from": []}
        self.assertIn(for_clients, plain.one("NetworkPolicy")["spec"]["ingress"])


if __name__ == "__main__":
    result = unittest.main(exit=False).result
    failed = len(result.failures) + len(result.errors)
    print(f"{result.testsRun - failed} passed, {failed} failed, 0 skipped")
    sys.exit(failed > 0)
