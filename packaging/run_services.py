"""Runs the commands of a unit or container file, with its variables and probes, on hosts that are network namespaces.

check-services starts it as process 1 of its own user, mount, network and PID namespaces, so nothing is left behind.
Each host has a directory that stands for its root: the paths of volumes and configuration are moved below it.
"""

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import yaml  # type: ignore[import-untyped]

HERE = Path(__file__).parent
LIMIT_S = 90
PASSWORD = "change-me"
SECRET = "0123456789abcdef0123456789abcdef"
MOVED_PATHS = re.compile(r"^(?=/(data|run/secrets|etc/capstan|var/lib/capstan))")


def sh(line: str) -> None:
    subprocess.run(["sh", "-ec", line], check=True)


def wait_for(what: str, holds: Callable[[], bool]) -> None:
    end = time.monotonic() + LIMIT_S
    while not holds():
        if time.monotonic() > end:
            raise TimeoutError(what)
        time.sleep(0.2)


class Host:
    """A network namespace on the bridge, with a host name and an entry in /etc/hosts."""

    def __init__(self, work: Path, number: int, name: str) -> None:
        self.name, self.root, address = name.split(".")[0], work / name, f"192.0.2.{number}"
        self.root.mkdir()
        sh(f"""touch /run/{self.name}; unshare --net=/run/{self.name} true
            ip link add v{number} type veth peer name eth0 netns /run/{self.name}; ip link set v{number} master bridge0 up
            nsenter --net=/run/{self.name} sh -ec 'ip link set lo up; ip addr add {address}/24 dev eth0; ip link set eth0 up'
            echo {address} {name} {self.name} >>/etc/hosts""")

    def moved(self, word: str) -> str:
        return MOVED_PATHS.sub(str(self.root), word)

    def write(self, path: str, text: str) -> None:
        file = Path(self.moved(path))
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch(0o600)
        file.write_text(text)

    def command(self, words: list[str], env: dict[str, str]) -> list[str]:
        enter = ["nsenter", f"--net=/run/{self.name}", "unshare", "-u", "sh", "-ec", 'hostname "$0"; exec "$@"', self.name]
        return [*enter, "env", *(f"{name}={self.moved(value)}" for name, value in env.items()), *map(self.moved, words)]

    def start(self, words: list[str], env: dict[str, str]) -> subprocess.Popen[bytes]:
        with (self.root / "output.log").open("ab") as log:
            return subprocess.Popen(self.command(words, env), stdout=log, stderr=log, cwd=self.root)

    def run(self, words: list[str], env: dict[str, str]) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.command(words, env), capture_output=True, text=True, timeout=LIMIT_S, cwd=self.root)

    def fetches(self, url: str) -> bool:
        script = "import sys, urllib.request; urllib.request.urlopen(sys.argv[1])"
        return self.run([sys.executable, "-c", script, url], {"no_proxy": "*"}).returncode == 0

    def takes_a_key(self, server: str, port: int, password: str = PASSWORD) -> bool:
        words = ["redis-cli", "-c", "-h", server, "-p", str(port), "set", "hello", "world"]
        return self.run(words, {"REDISCLI_AUTH": password} if password else {}).stdout.strip() == "OK"


def stop(processes: list[subprocess.Popen[bytes]]) -> None:
    for process in processes:
        process.terminate()
    codes = [process.wait(LIMIT_S) for process in processes]
    assert not any(codes), f"exit codes after SIGTERM: {codes}"


def assignments(text: str) -> list[tuple[str, str]]:
    return re.findall(r"^(\w+)=(.*)$", text, re.MULTILINE)


def install(host: Host, uncomment: bool) -> None:
    """What the package puts into /etc/capstan: as it is, or with every commented example in force."""
    host.write("/etc/capstan/secret", SECRET)
    for file in filter(Path.is_file, (HERE / "etc").rglob("*")):
        text = re.sub(r"^#(?=\w)", "", file.read_text(), flags=re.MULTILINE) if uncomment else file.read_text()
        host.write(f"/etc/capstan/{file.relative_to(HERE / 'etc')}", text)


class Unit:
    """A unit's ExecStart, started as systemd starts one of Type=notify."""

    def __init__(self, host: Host, name: str) -> None:
        lines = assignments((HERE / "systemd" / f"capstan-{name}.service").read_text().replace("%i", "default"))
        env = dict(pair for key, value in lines if key == "Environment" for pair in assignments(value))
        for file in (value for key, value in lines if key == "EnvironmentFile"):
            env.update(assignments(Path(host.moved(file)).read_text()))
        Path(host.moved("/var/lib/" + dict(lines)["StateDirectory"])).mkdir(parents=True, exist_ok=True)
        words: list[str] = []
        for word in shlex.split(dict(lines)["ExecStart"]):
            if word.startswith("${"):
                words.append(env.get(word[2:-1], ""))
            else:
                words.extend(env.get(word[1:], "").split() if word.startswith("$") else [word])
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(f"/run/{host.name}-{name}.notify")
        self.socket.settimeout(LIMIT_S)
        self.process = host.start(words, {**env, "NOTIFY_SOCKET": self.socket.getsockname()})

    def notifies(self, line: bytes) -> None:
        while line not in self.socket.recv(1024).splitlines():
            pass


def run_units(units: list[Unit], serves: Callable[[], bool]) -> None:
    for unit in units:
        unit.notifies(b"READY=1")
    assert serves(), "the services are ready and do not serve"
    for unit in reversed(units):
        stop([unit.process])
        unit.notifies(b"STOPPING=1")


def hosts_named(work: Path, names: list[str]) -> list[Host]:
    return [Host(work, number, name) for number, name in enumerate(names, 1)]


def node_and_meta_units(work: Path) -> None:
    alone, *hosts = hosts_named(work, ["alone", "one", "two", "three"])
    install(alone, uncomment=False)
    run_units([Unit(alone, "meta"), Unit(alone, "node@")], lambda: alone.takes_a_key("127.0.0.1", 6379, password=""))
    for number, host in enumerate(hosts, 1):
        install(host, uncomment=True)
        file = Path(host.moved("/etc/capstan/meta.env"))
        file.write_text(file.read_text().replace("--id 1", f"--id {number}"))
    nodes = ["capstan", "nodes", "--meta", "one:7050", "--secret-file", "/etc/capstan/secret"]
    run_units([*(Unit(host, "meta") for host in hosts), Unit(hosts[0], "node@")], lambda: ":6379" in hosts[0].run(nodes, {}).stdout)


def machine_unit(work: Path) -> None:
    hosts = hosts_named(work, ["one", "two", "three"])
    for host in hosts:
        install(host, uncomment=True)
    run_units([Unit(host, "machine") for host in hosts], lambda: hosts[0].takes_a_key("two", 7000))


def instruction(name: str) -> list[str]:
    return json.loads(re.findall(rf"^{name} (\[.*)$", (HERE / "docker/Dockerfile").read_text(), re.MULTILINE)[0])


def image(work: Path) -> None:
    server, client = hosts_named(work, ["server", "client"])
    process = server.start(instruction("ENTRYPOINT") + instruction("CMD"), {"CAPSTAN_REQUIREPASS": PASSWORD})
    wait_for("a SET", lambda: client.takes_a_key("server", 6379))
    stop([process])


def run_containers(hosts: list[Host], args: list[str], env: dict[str, str], probe: list[str], urls: tuple[str, ...] = ()) -> None:
    """Starts them, replaces one as an update does, and stops them all at once."""
    def start(host: Host) -> subprocess.Popen[bytes]:
        return host.start(instruction("ENTRYPOINT") + args, env)

    def passes_probe(host: Host) -> bool:
        return host.run(probe, env).returncode == 0

    processes = [start(host) for host in hosts]
    # The probe alone can pass while a new cluster has its primaries and no replica yet.
    wait_for("the replicas", lambda: all("ready after" in (host.root / "output.log").read_text() for host in hosts))
    wait_for("the probes", lambda: all(map(passes_probe, hosts)))
    wait_for("the HTTP probes", lambda: all(hosts[0].fetches(f"http://{host.name}:{url}") for host in hosts for url in urls))
    wait_for("a SET", lambda: hosts[0].takes_a_key(hosts[1].name, 7000))
    stop([processes.pop()])
    assert not passes_probe(hosts[0]), "the probe passes while a host is down"
    wait_for("a SET while a host is down", lambda: hosts[0].takes_a_key(hosts[1].name, 7000))
    processes.append(start(hosts[-1]))
    wait_for("the probe after a restart", lambda: passes_probe(hosts[-1]))
    stop(processes)


def compose(work: Path) -> None:
    text = re.sub(r"\$\{PASSWORD[^}]*}", PASSWORD, (HERE / "docker/compose.yaml").read_text())
    services = yaml.safe_load(text)["services"]
    first = next(iter(services.values()))
    for name, service in services.items():
        assert service == {**first, "hostname": name, "volumes": [f"{name}:/data"]}, f"{name} differs from the others"
    hosts = hosts_named(work, list(services))
    for host in hosts:
        host.write(f"/run/secrets/{first['secrets'][0]['source']}", SECRET)
    run_containers(hosts, first["command"], first["environment"], first["healthcheck"]["test"][1:])


def statefulset(work: Path) -> None:
    documents = yaml.safe_load_all((HERE / "kubernetes/statefulset.yaml").read_text())
    objects = {it["kind"]: it for it in documents if it["metadata"]["name"] == "capstan"}
    name, spec = objects["StatefulSet"]["metadata"]["name"], objects["StatefulSet"]["spec"]
    assert spec["serviceName"] == objects["Service"]["metadata"]["name"]
    pod = spec["template"]["spec"]
    container, secret = pod["containers"][0], pod["volumes"][0]
    hosts = hosts_named(work, [f"{name}-{number}.{spec['serviceName']}" for number in range(spec["replicas"])])
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    for host in hosts:
        host.write(f"{mounts[secret['name']]}/{secret['secret']['items'][0]['path']}", SECRET)
        Path(host.moved(mounts["data"]), "lost+found").mkdir(parents=True)
    env = {variable["name"]: variable.get("value", PASSWORD) for variable in container["env"]}
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    requests = [container[probe]["httpGet"] for probe in ("readinessProbe", "livenessProbe")]
    urls = tuple(f"{ports[request['port']]}{request['path']}" for request in requests)
    run_containers(hosts, container["args"], env, container["startupProbe"]["exec"]["command"], urls)


def main(binary: str, example: str) -> None:
    assert os.getpid() == 1, "run this through check-services, which gives it namespaces of its own"
    examples = {"units": node_and_meta_units, "machine-unit": machine_unit, "image": image, "compose": compose, "statefulset": statefulset}
    work = Path(tempfile.mkdtemp())
    sh("""mount -t tmpfs none /run; echo 127.0.0.1 localhost >/run/hosts; mount --bind /run/hosts /etc/hosts
        ip link add bridge0 type bridge; ip link set bridge0 up""")
    (work / "capstan").symlink_to(binary)
    os.environ["PATH"] = f"{work}:{os.environ['PATH']}"
    try:
        examples[example](work)
    except Exception:
        for log in sorted(work.rglob("*.log")):
            print(f"--- {log.relative_to(work)}", *log.read_text(errors="replace").splitlines()[-12:], sep="\n")
        raise
    finally:
        shutil.rmtree(work, ignore_errors=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
