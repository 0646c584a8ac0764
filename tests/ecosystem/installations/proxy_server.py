"""A proxy on two ports that prints the first line of each request, and connects the client to the member."""

import contextlib
import socket
import threading

MEMBER = ("10.0.1.10", 2379)
HOST = "10.0.1.11"
PORTS = (443, 3128)


def copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


def serve(listener: socket.socket) -> None:
    while True:
        client, _ = listener.accept()
        head = b""
        while not head.endswith(b"\r\n\r\n") and (byte := client.recv(1)):
            head += byte
        print(listener.getsockname()[1], head.partition(b"\r\n")[0].decode(errors="replace"), flush=True)
        client.sendall(b"HTTP/1.1 200 Connection established\r\n\r\n")
        member = socket.create_connection(MEMBER)
        for ends in ((client, member), (member, client)):
            threading.Thread(target=copy, args=ends).start()


def main() -> None:
    for port in PORTS:
        threading.Thread(target=serve, args=(socket.create_server((HOST, port)),)).start()
    print("listening", flush=True)
    threading.Event().wait()


if __name__ == "__main__":
    main()
