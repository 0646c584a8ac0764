"""Books payments in a journal, which is one key of etcd.

The bug: after a timeout it books the payment again, although the first attempt may still take effect. With FIXED=yes
it first checks whether the journal already has the payment.
"""

import itertools
import os
import sys
import time
from urllib.parse import urlsplit

import etcd3  # type: ignore[import-not-found]


def book(client: etcd3.Etcd3Client, payment: str) -> list[str]:
    """Returns the journal with the payment."""
    while True:
        try:
            value, key = client.get("journal")
            journal: list[str] = value.decode().split() if value else []
            if os.environ.get("FIXED") == "yes" and payment in journal:
                return journal
            journal.append(payment)
            unchanged = client.transactions.mod("journal") == (key.mod_revision if key else 0)
            is_written, _ = client.transaction([unchanged], [client.transactions.put("journal", " ".join(journal))], [])
            if is_written:
                return journal
        except (etcd3.exceptions.ConnectionTimeoutError, etcd3.exceptions.ConnectionFailedError) as error:
            print(f"{payment}: {type(error).__name__}, trying again")
            time.sleep(0.1)


def main() -> None:
    member = urlsplit(sys.argv[1].split(",")[0])
    client = etcd3.client(member.hostname, member.port, timeout=1)
    paid = 0
    for number in itertools.count(1):
        journal = book(client, f"payment-{number}")
        for payment in journal[paid:]:
            print(f"paying out {payment}")
        paid = len(journal)
        time.sleep(0.5)


if __name__ == "__main__":
    main()
