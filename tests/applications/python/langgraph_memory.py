"""langgraph-checkpoint-redis: the saver keeps a thread's checkpoints and pending writes, and the store finds items by meaning.

Every round deletes the thread and writes it again with the same ids, so that it stays in the same slots.
"""

import sys

from embedding import embed
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.redis import RedisSaver
from langgraph.store.redis import RedisStore
from redis import Redis, RedisCluster

THREAD = {"configurable": {"thread_id": "langgraph", "checkpoint_ns": ""}}
IDS = [f"01J000000{step}0000000000000000" for step in range(3)]
NOTES = ("notes", "ada")


def check_saver(saver: RedisSaver, number: int) -> None:
    saver.delete_thread("langgraph")
    assert not list(saver.list(THREAD)), "a deleted thread has checkpoints"
    config = THREAD
    for step, name in enumerate(IDS):
        versions = {"state": str(step + 1)}
        checkpoint = {**empty_checkpoint(), "id": name, "channel_values": {"state": [number, step]}, "channel_versions": versions}
        config = saver.put(config, checkpoint, {"source": "loop", "step": step}, versions)
    saver.put_writes(config, [("state", number)], "task")
    latest = saver.get_tuple(THREAD)
    assert latest.checkpoint["channel_values"] == {"state": [number, 2]}, latest
    assert latest.parent_config["configurable"]["checkpoint_id"] == IDS[1], latest
    assert latest.pending_writes == [("task", "state", number)], latest
    history = [each.checkpoint["channel_values"]["state"] for each in saver.list(THREAD)]
    assert history == [[number, 2], [number, 1], [number, 0]], history
    filtered = [each.checkpoint["id"] for each in saver.list(THREAD, filter={"step": 1})]
    assert filtered == [IDS[1]], filtered


def check_store(store: RedisStore, number: int) -> None:
    notes = {"weather": "rain all day", "trip": "a train in the rain", "shopping": "one shoe"}
    for key, text in notes.items():
        store.put(NOTES, key, {"text": text, "round": number})
    item = store.get(NOTES, "trip")
    assert item.value == {"text": notes["trip"], "round": number}, item
    nearest = store.search(NOTES, query="rain", limit=2)
    assert [each.key for each in nearest] == ["weather", "trip"], nearest
    store.delete(NOTES, "weather")
    left = sorted((each.key, each.value["round"]) for each in store.search(NOTES))
    assert left == [("shopping", number), ("trip", number)], left
    assert (namespaces := store.list_namespaces()) == [NOTES], namespaces


def main() -> None:
    client = (RedisCluster if sys.argv[1] == "cluster" else Redis)(host="127.0.0.1", port=int(sys.argv[2]), socket_timeout=60)
    saver = RedisSaver(redis_client=client)
    saver.setup()
    index = {"dims": len(embed("")), "embed": lambda texts: [embed(text) for text in texts], "fields": ["text"]}
    # The store's keys are random. The hash tags keep them in the slots that the harness moves.
    store = RedisStore(client, index=index, store_prefix="{langgraph-items}", vector_prefix="{langgraph-vectors}")
    store.setup()
    for number, _ in enumerate(sys.stdin, 1):
        check_saver(saver, number)
        check_store(store, number)
        print("done", flush=True)


if __name__ == "__main__":
    main()
