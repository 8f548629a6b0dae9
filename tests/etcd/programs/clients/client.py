"""Does one job with python-etcd3 or etcd3gw, and exits when the library reports that the job has failed.

Usage: client.py etcd3|etcd3gw watch|lease ENDPOINT KEY
"""

import sys
import time
from typing import Any
from urllib.parse import urlsplit


def connect(library: str, endpoint: str) -> Any:
    url = urlsplit(endpoint)
    if library == "etcd3":
        import etcd3

        return etcd3.client(url.hostname, url.port)
    from etcd3gw.client import Etcd3Client

    return Etcd3Client(url.hostname, url.port, api_path="/v3/")


def watch(library: str, client: Any, key: str) -> None:
    events, _ = client.watch(key)
    for event in events:
        print(event.value if library == "etcd3" else event["kv"]["value"], flush=True)
    sys.exit("the watch has ended")


def hold_lease(library: str, client: Any, key: str) -> None:
    lease = client.lease(30)
    client.put(key, "value", lease=lease)
    while True:  # these libraries leave the renewals to the program
        time.sleep(1)
        remaining = lease.refresh()[0].TTL if library == "etcd3" else lease.refresh()
        if remaining <= 0:
            sys.exit("the lease has expired")


def main(library: str, job: str, endpoint: str, key: str) -> None:
    jobs = {"watch": watch, "lease": hold_lease}
    jobs[job](library, connect(library, endpoint), key)


main(*sys.argv[1:])
