"""RedisVL: an index with each kind of query, a semantic cache and a semantic router.

Every round rewrites the same keys, which have no hash tag, and its queries must find each of them once and in the new state.
"""

import sys
from typing import Any

from embedding import embed
from redis import Redis, RedisCluster
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.cache.llm.schema import SemanticCacheIndexSchema
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.extensions.router.schema import SemanticRouterIndexSchema
from redisvl.index import SearchIndex
from redisvl.query import AggregateHybridQuery, CountQuery, FilterQuery, TextQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
from redisvl.utils.vectorize import CustomVectorizer

TITLES = ["running shoes", "rain hat", "shoe for a formal evening dress", "wool hat", "rain coat", "train set"]
FIELDS = {"name": "tag", "colour": "tag", "title": "text", "price": "numeric", "round": "numeric", "place": "geo"}
SHAPE = {"name": "shape", "type": "vector", "attrs": {"dims": 2, "algorithm": "hnsw", "distance_metric": "l2"}}
SCHEMA = {
    "index": {"name": "redisvl-items", "prefix": "redisvl-item", "storage_type": "json"},
    "fields": [*({"name": name, "type": kind} for name, kind in FIELDS.items()), SHAPE],
}


def check_index(index: SearchIndex, number: int) -> None:
    def expect(names: str, query: object) -> list[dict]:
        rows = index.query(query)
        assert [row["name"] for row in rows] == list(names), f"{query} gives {rows} instead of {names} in round {number}"
        return rows

    items = [
        dict(name=name, colour="dark blue" if at % 2 else "red", title=title, price=10 * at, round=number, place=f"{at},50", shape=[at, 0])
        for at, (name, title) in enumerate(zip("abcdef", TITLES, strict=True))
    ]
    index.load(items, id_field="name")
    assert index.query(CountQuery(Num("round") < number)) == 0, "an old state still matches"
    for names, condition in [
        ("abcdef", Num("round") == number),
        ("df", (Tag("colour") == "dark blue") & (Num("price") > 10)),
        ("abcde", (Tag("colour") != "dark blue") | (Text("title") % "ha*")),
        ("bcd", Geo("place") == GeoRadius(2, 50, 100, "km")),
    ]:
        expect(names, FilterQuery(condition, ["name"], sort_by="price"))
    nearest = expect("ec", VectorQuery([5, 0], "shape", ["name"], Tag("colour") == "red", num_results=2))
    assert [float(row["vector_distance"]) for row in nearest] == [1, 9], nearest
    expect("fed", VectorRangeQuery([5, 0], "shape", ["name"], distance_threshold=5))
    # The default stop words would be downloaded.
    expect("bd", TextQuery("rain hat", "title", filter_expression=Num("price") < 40, return_fields=["name"], stopwords=None))
    # The word lifts the second nearest above the nearest.
    expect("efd", AggregateHybridQuery("coat", "title", [5, 0], "shape", alpha=0.2, num_results=3, return_fields=["name"], stopwords=None))


def check_cache(cache: SemanticCache, number: int) -> None:
    cache.store("will it rain", f"answer {number}")
    key = cache.store("which shoe fits", "the left")
    hits = cache.check("is rain coming", num_results=5)
    assert [hit["response"] for hit in hits] == [f"answer {number}"], hits
    cache.drop(keys=[key])
    assert not cache.check("which shoe fits"), "a dropped entry is found"
    cache.store("which shoe fits", "the right")


def use_hnsw(schema_class: Any) -> None:
    """Gives an extension an HNSW field in place of its FLAT one, for which RedisVL has no option."""
    flat_schema = schema_class.from_params

    def hnsw_schema(*args: Any) -> Any:
        schema = flat_schema(*args)
        field = next(field for field in schema.fields.values() if field.type == "vector")
        schema.remove_field(field.name)
        schema.add_field({"name": field.name, "type": "vector", "attrs": {"dims": field.attrs.dims, "algorithm": "hnsw"}})
        return schema

    schema_class.from_params = hnsw_schema


def main() -> None:
    options = {"host": "127.0.0.1", "port": int(sys.argv[2]), "socket_timeout": 60}
    # With a cluster client, RedisVL cannot read the map that FT.INFO returns in RESP3.
    client = RedisCluster(protocol=2, **options) if sys.argv[1] == "cluster" else Redis(**options)
    index = SearchIndex.from_dict(SCHEMA, redis_client=client)
    index.create()
    described = SearchIndex.from_existing(index.name, redis_client=client).schema
    assert described.field_names == index.schema.field_names, described
    vectorizer = CustomVectorizer(embed)
    routes = [Route(name="weather", references=["rain", "more rain"]), Route(name="travel", references=["train", "night train"])]

    def create_extensions(algorithm: str) -> tuple[SemanticCache, SemanticRouter]:
        cache = SemanticCache(f"redisvl-cache-{algorithm}", vectorizer=vectorizer, redis_client=client)
        router = SemanticRouter(f"redisvl-router-{algorithm}", routes, vectorizer, redis_client=client)
        assert all(algorithm in str(index.info(name)["attributes"]) for name in (cache.name, router.name))
        return cache, router

    extensions = [create_extensions("FLAT")]
    use_hnsw(SemanticCacheIndexSchema)
    use_hnsw(SemanticRouterIndexSchema)
    extensions.append(create_extensions("HNSW"))
    for number, _ in enumerate(sys.stdin, 1):
        check_index(index, number)
        for cache, router in extensions:
            check_cache(cache, number)
            chosen = [router(text).name for text in ("rain today", "the next train", "a shoe")]
            assert chosen == ["weather", "travel", None], chosen
        print("done", flush=True)


if __name__ == "__main__":
    main()
