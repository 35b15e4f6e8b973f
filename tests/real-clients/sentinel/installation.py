"""Installs the clients and returns the commands that run them.

The libraries have the versions that the folders beside this one pin. Celery has its own pins, and Sidekiq is Debian's.
"""

import pathlib
import xml.etree.ElementTree

from launcher.harness import PYTHON_ENV, TARGET, fresh, need, quietly

HERE = pathlib.Path(__file__).resolve().parent
WORK = TARGET / "real-clients" / "sentinel"
BUILD_CLASSPATH = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"

Command = list[str | pathlib.Path]


def python(venv: pathlib.Path, requirements: pathlib.Path, program: str) -> Command:
    quietly([PYTHON_ENV, venv, "-r", requirements], WORK / "python.log")
    return [venv / "bin/python", "-B", HERE / "python" / program]


def redis_py(program: str) -> Command:
    """Uses the environment of the other checks of redis-py."""
    return python(WORK.parent / "redis-py-venv", HERE.parent / "redis-py/requirements.txt", program)


def celery() -> Command:
    return python(WORK / "celery-venv", HERE / "python/celery-requirements.txt", "celery_jobs.py")


def node(name: str) -> Command:
    need("node", "npm")
    pins, folder = HERE.parent / name, WORK / name
    fresh(folder, pins / "package.json", pins / "package-lock.json", HERE / "node/writes.mjs", HERE / f"node/{name}.mjs")
    quietly(["npm", "ci", "--no-audit", "--no-fund", "--prefer-offline"], WORK / f"{name}.log", cwd=folder)
    return ["node", folder / f"{name}.mjs"]


def go_redis() -> Command:
    need("go")
    program = WORK / "go-redis"
    quietly(["go", "build", "-buildvcs=false", "-o", program, "./sentinel"], WORK / "go-redis.log", cwd=HERE.parent / "go-redis")
    return [program]


def java(name: str, main_class: str) -> Command:
    need("mvn", "javac", "java")
    folder, log = WORK / name, WORK / f"{name}.log"
    fresh(folder, HERE.parent / name / "pom.xml")
    quietly(["mvn", "-B", "-q", BUILD_CLASSPATH, "-Dmdep.outputFile=classpath"], log, cwd=folder)
    classpath = f"{folder}:{(folder / 'classpath').read_text()}"
    quietly(["javac", "-cp", classpath, "-d", folder, HERE / "java/Writes.java", HERE / f"java/{main_class}.java"], log)
    version = xml.etree.ElementTree.parse(folder / "pom.xml").findtext("{*}dependencies/{*}dependency/{*}version")
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", f"-Dlibrary.version={version}", "-cp", classpath, main_class]


def sidekiq() -> Command:
    need("ruby", "sidekiq")
    return ["ruby", HERE / "sidekiq/jobs.rb"]


INSTALL = {
    "redis-py": lambda: redis_py("through_sentinel.py"),
    "ioredis": lambda: node("ioredis"),
    "node-redis": lambda: node("node-redis"),
    "go-redis": go_redis,
    "jedis": lambda: java("jedis", "JedisWriter"),
    "lettuce": lambda: java("lettuce", "LettuceWriter"),
    "celery": celery,
    "sidekiq": sidekiq,
    "haproxy": lambda: redis_py("through_proxy.py"),
}
