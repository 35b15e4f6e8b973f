"""Builds and searches the graph of hnswlib, faiss or usearch on one thread, for `capstan-bench vectors`.

A request is `add FIRST_NUMBER BYTES` or `search EF BYTES` on a line, followed by vectors of length 1. Its reply is a line of JSON
with the CPU seconds and the numbers found. Each request is one call of the library, so Python's speed does not count.
"""

import json
import sys
import time

import faiss
import hnswlib
import numpy
import usearch.index

DIMENSIONS, M, NEIGHBOURS = 384, 16, 10
NAME, EF_CONSTRUCTION = sys.argv[1], int(sys.argv[2])

if NAME == "hnswlib":
    index = hnswlib.Index("ip", DIMENSIONS)
    index.init_index(1, M, EF_CONSTRUCTION)
elif NAME == "faiss":
    index = faiss.IndexHNSWFlat(DIMENSIONS, M, faiss.METRIC_INNER_PRODUCT)
    index.hnsw.efConstruction = EF_CONSTRUCTION
else:
    index = usearch.index.Index(ndim=DIMENSIONS, metric="ip", dtype="f32", connectivity=M, expansion_add=EF_CONSTRUCTION)


def add(first: int, vectors: numpy.ndarray) -> numpy.ndarray:
    numbers = numpy.arange(first, first + len(vectors))
    if NAME == "hnswlib":
        index.resize_index(first + len(vectors))
        index.add_items(vectors, numbers, num_threads=1)
    elif NAME == "faiss":
        index.add(vectors)
    else:
        index.add(numbers, vectors, threads=1)
    return numpy.empty(0)


def search(ef: int, queries: numpy.ndarray) -> numpy.ndarray:
    if NAME == "hnswlib":
        index.set_ef(ef)
        return index.knn_query(queries, NEIGHBOURS, num_threads=1)[0]
    if NAME == "faiss":
        index.hnsw.efSearch = ef
        return index.search(queries, NEIGHBOURS)[1]
    index.expansion_search = ef
    return index.search(queries, NEIGHBOURS, threads=1).keys


for request in sys.stdin.buffer:
    verb, number, size = request.split()
    batch = numpy.frombuffer(sys.stdin.buffer.read(int(size)), "<f4").reshape(-1, DIMENSIONS).copy()
    began = time.process_time()
    found = (add if verb == b"add" else search)(int(number), batch)
    print(json.dumps([time.process_time() - began, found.tolist()]), flush=True)
