"""redis-om: models in JSON documents and in hashes are migrated, saved, found, updated and deleted."""

import os
import sys
from typing import Any

# The library reads this while it is imported.
os.environ["REDIS_OM_URL"] = f"redis://127.0.0.1:{sys.argv[2]}?socket_timeout=60"

from redis_om import EmbeddedJsonModel, Field, HashModel, JsonModel, SchemaDetector  # noqa: E402


class Address(EmbeddedJsonModel, index=True):  # type: ignore[call-arg]
    city: str = Field(index=True)


class Person(JsonModel, index=True):  # type: ignore[call-arg]
    name: str = Field(index=True)
    age: int = Field(index=True, sortable=True)
    skills: list[str] = Field(index=True)
    story: str = Field(index=True, full_text_search=True)
    address: Address


class Account(HashModel, index=True):  # type: ignore[call-arg]
    name: str = Field(index=True)
    balance: float = Field(index=True, sortable=True)


def expect(names: list[str], query: Any) -> None:
    found = [each.name for each in query.all()]
    assert found == names, f"{query.query} gives {found} instead of {names}"


def check_documents() -> None:
    ada = Person(name="Ada", age=36, skills=["maths", "c++"], story="programs engines", address=Address(city="London")).save()
    Person(name="Grace", age=85, skills=["cobol"], story="wrote a program", address=Address(city="New York")).save()
    Person(name="Alan", age=41, skills=["maths"], story="broke codes", address=Address(city="London")).save()
    assert Person.find(Person.name == "Ada").first() == ada, "the document has changed"
    expect(["Grace", "Alan"], Person.find(Person.age > 36).sort_by("-age"))
    expect(["Ada", "Grace"], Person.find(Person.story % "programming").sort_by("age"))
    expect(["Ada", "Grace"], Person.find(Person.skills << ["c++", "cobol"]).sort_by("age"))  # type: ignore[operator]
    expect(["Alan"], Person.find((Person.address.city == "London") & ~(Person.name == "Ada")))
    expect(["Ada", "Grace"], Person.find((Person.address.city == "New York") | (Person.age < 40)).sort_by("age"))
    ada.update(age=90)
    expect(["Alan", "Grace", "Ada"], Person.find().sort_by("age"))
    Person.find().delete()
    assert Person.find().count() == 0, "deleted documents are counted"


def check_hashes() -> None:
    names = [f"user-{at}@example.com" for at in range(4)]
    Account.add([Account(name=name, balance=at - 1.5) for at, name in enumerate(names)])
    expect([names[2]], Account.find(Account.name == names[2]))
    Account.find(Account.balance < 0).delete()
    expect(names[2:], Account.find().sort_by("balance"))
    Account.find().delete()


def main() -> None:
    SchemaDetector().run()
    again = SchemaDetector()
    again.detect_migrations()
    assert not again.migrations, again.migrations
    for _ in sys.stdin:
        check_documents()
        check_hashes()
        print("done", flush=True)


if __name__ == "__main__":
    main()
