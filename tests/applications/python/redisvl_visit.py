"""RedisVL, for ../switchover.py: queries the index that the first visit has created, adds items to it, and queries it again."""

import sys

from redis import RedisCluster
from redisvl.index import SearchIndex
from redisvl.query import CountQuery, FilterQuery, VectorQuery
from redisvl.query.filter import Num, Tag, Text
from redisvl_search import SCHEMA

ITEMS_PER_VISIT = 30


def item(number: int) -> dict:
    colour, title = ("red", "rain hat") if number % 2 else ("blue", "wool coat")
    return dict(name=f"n{number}", colour=colour, title=title, price=number, round=0, place="1,50", shape=[number, 0])


def check(index: SearchIndex, count: int) -> None:
    """Checks that the index finds exactly the first `count` items."""

    def expect(numbers: range, query: object) -> None:
        rows = index.query(query)
        assert [row["name"] for row in rows] == [f"n{number}" for number in numbers], f"{query} gives {rows}"

    assert index.query(CountQuery(Num("price") >= 0)) == count
    expect(range(1, count, 2), FilterQuery(Tag("colour") == "red", ["name"], num_results=count, sort_by="price"))
    expect(range(0, count, 2), FilterQuery(Text("title") % "coat", ["name"], num_results=count, sort_by="price"))
    expect(range(3), VectorQuery([-1, 0], "shape", ["name"], num_results=3))
    expect(range(count - 1, count - 4, -1), VectorQuery([count, 0], "shape", ["name"], num_results=3))


def main() -> None:
    count = int(sys.stdin.readline()) * ITEMS_PER_VISIT
    client = RedisCluster(host="127.0.0.1", port=int(sys.argv[2]), socket_timeout=60, protocol=2)
    index = SearchIndex.from_dict(SCHEMA, redis_client=client)
    if count == 0:
        index.create()
    else:
        described = SearchIndex.from_existing(index.name, redis_client=client).schema
        assert described.field_names == index.schema.field_names, described
        check(index, count)
    index.load([item(number) for number in range(count, count + ITEMS_PER_VISIT)], id_field="name")
    check(index, count + ITEMS_PER_VISIT)
    print("done", flush=True)


if __name__ == "__main__":
    main()
