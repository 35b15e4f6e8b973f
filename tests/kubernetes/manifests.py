"""Checks the Helm chart without Kubernetes: `helm lint`, and what it renders for several sets of values.

The environment names the programs: HELM, KUBERNETES_VALIDATE and CAPSTAN_BIN.
"""

import base64
import json
import os
import re
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

ROOT = Path(__file__).resolve().parents[2]
CHART = str(ROOT / "packaging/helm/capstan")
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
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "backup": {"enabled": True, "url": "s3://bucket/cache", "existingSecret": "s3", "env": {"AWS_REGION": "eu-west-1"}},
}
SMALLEST: dict[str, Any] = {
    "shards": 1,
    "replicas": 0,
    "meta": {"servers": 1},
    "auth": {"existingSecret": "own-auth"},
    "tls": {"enabled": True, "existingSecret": "own-tls"},
}


def run(*command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120)


def template(values: dict[str, Any]) -> subprocess.CompletedProcess[str]:
    return run(os.environ["HELM"], "template", "cache", CHART, "--namespace=shop", "--values=-", stdin=json.dumps(values))


class Release:
    """The objects that the chart renders for `values`."""

    def __init__(self, values: dict[str, Any]) -> None:
        done = template(values)
        assert done.returncode == 0, done.stderr
        self.values, self.objects = values, [found for found in yaml.safe_load_all(done.stdout) if found]

    def all(self, kind: str, component: str = "") -> list[Any]:
        of_kind = [found for found in self.objects if found["kind"] == kind]
        return [found for found in of_kind if component in ("", found["metadata"]["labels"]["app.kubernetes.io/component"])]

    def one(self, kind: str, component: str = "") -> Any:
        (found,) = self.all(kind, component)
        return found

    def pods(self) -> Iterator[Any]:
        yield self.one("Pod")
        owners = self.all("StatefulSet") + self.all("Job") + [cron["spec"]["jobTemplate"] for cron in self.all("CronJob")]
        yield from (owner["spec"]["template"] for owner in owners)

    def containers(self) -> Iterator[Any]:
        for pod in self.pods():
            yield from pod["spec"].get("initContainers", []) + pod["spec"]["containers"]

    def container(self, name: str) -> Any:
        return next(container for container in self.containers() if container["name"] == name)

    def selected(self, selector: dict[str, str]) -> list[str]:
        """Returns the components of the pods that `selector` matches."""
        labels = [pod["metadata"]["labels"] for pod in self.pods()]
        return [found["app.kubernetes.io/component"] for found in labels if selector.items() <= found.items()]


def variables(container: Any) -> dict[str, Any]:
    return {entry["name"]: entry.get("value", entry.get("valueFrom")) for entry in container["env"]}


PLAIN = {"plain": True, "replicas": 2}
default, everything, smallest, plain = RELEASES = [Release({}), Release(EVERYTHING), Release(SMALLEST), Release(PLAIN)]


class Chart(unittest.TestCase):
    def test_lint_passes(self) -> None:
        for release in RELEASES:
            done = run(os.environ["HELM"], "lint", "--strict", CHART, "--values=-", stdin=json.dumps(release.values))
            self.assertEqual(done.returncode, 0, done.stdout)

    def test_objects_fit_the_kubernetes_schema(self) -> None:
        objects = [found for release in RELEASES for found in release.objects if found["kind"] != "ServiceMonitor"]
        with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
            # The external Services differ only in a number.
            yaml.safe_dump_all([found for found in objects if not re.search(r"-data-[1-9]", found["metadata"]["name"])], file)
            file.flush()
            done = run(os.environ["KUBERNETES_VALIDATE"], "--strict", file.name)
        self.assertEqual(done.returncode, 0, done.stdout)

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
                words = release.one("Job", component)["spec"]["template"]["spec"]["containers"][0]["args"]
                self.assertEqual([word for word in words if re.match("--(shards|replicas|meta-servers|keep)=", word)], wanted)

    def test_forming_is_no_hook_and_sets_write_safety_first(self) -> None:
        job = everything.one("Job", "shape")
        self.assertNotIn("annotations", job["metadata"])
        settings = [container["args"][-2:] for container in job["spec"]["template"]["spec"]["initContainers"]]
        self.assertEqual(settings, [["min-in-sync", "2"], ["write-safety", "strict"]])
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

    def test_placement_is_required_unless_relaxed(self) -> None:
        for release, rule, action in [(default, "required", "DoNotSchedule"), (everything, "preferred", "ScheduleAnyway")]:
            meta, data = (release.one("StatefulSet", component)["spec"]["template"]["spec"] for component in ("meta", "data"))
            self.assertEqual(list(meta["affinity"]["podAntiAffinity"]), [f"{rule}DuringSchedulingIgnoredDuringExecution"])
            spread = {found["topologyKey"]: found["whenUnsatisfiable"] for found in data["topologySpreadConstraints"]}
            self.assertEqual(spread, {"kubernetes.io/hostname": action, "topology.kubernetes.io/zone": "ScheduleAnyway"})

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
            for host in ["cache-capstan", f"cache-capstan.{DOMAIN}", "cache-capstan-data-14.cache.example", "other.example"]:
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
            ({"nodeSettings": {"availability-zone": "a"}}, "sets availability-zone itself"),
            ({"nodeSettings": {"maxmemory": "1Gi"}}, "1gb"),
            ({"nodeSettings": {"requirepass": "visible"}}, "auth.existingSecret"),
        ]
        for values, hint in cases:
            done = template(values)
            self.assertNotEqual(done.returncode, 0, values)
            self.assertIn(hint, done.stderr)
        Release({"writeSafety": "strict", "replicas": 0, "clusterSettings": {"min-in-sync": 0}})


if __name__ == "__main__":
    result = unittest.main(exit=False).result
    failed = len(result.failures) + len(result.errors)
    print(f"{result.testsRun - failed} passed, {failed} failed, 0 skipped")
    sys.exit(failed > 0)
