"""A stand-in for an embedding model."""

TOPICS = ["rain", "shoe", "train"]


def embed(text: str) -> list[float]:
    """Counts the words of each topic. The last dimension keeps the vector from being zero."""
    return [*(float(text.split().count(topic)) for topic in TOPICS), 0.125]
