// This program resolves a member's name once a second, and writes a key there. For AI_ADDRCONFIG, musl connects UDP
// sockets to find out which address families work.
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

static const char REQUEST[] = "POST /v3/kv/put HTTP/1.1\r\nHost: etcd\r\nContent-Length: 14\r\n\r\n{\"key\":\"a2V5\"}";

static int put(const char *host) {
  struct addrinfo hints = {.ai_flags = AI_ADDRCONFIG, .ai_socktype = SOCK_STREAM}, *found;
  int error = getaddrinfo(host, "2379", &hints, &found);
  if (error) {
    fprintf(stderr, "getaddrinfo: %s\n", gai_strerror(error));
    exit(1);
  }
  int stream = socket(found->ai_family, found->ai_socktype, found->ai_protocol);
  struct timeval timeout = {.tv_sec = 1};
  setsockopt(stream, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
  setsockopt(stream, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
  char status[13] = "";
  if (connect(stream, found->ai_addr, found->ai_addrlen) == 0 &&
      send(stream, REQUEST, strlen(REQUEST), MSG_NOSIGNAL) > 0) {
    recv(stream, status, sizeof status - 1, MSG_WAITALL);
  }
  close(stream);
  freeaddrinfo(found);
  return strcmp(status, "HTTP/1.1 200") == 0;
}

int main(void) {
  const char *members[] = {"n1", "n2", "n3"};
  for (int round = 1; round <= 8; round++) {
    for (int attempt = round; !put(members[attempt % 3]); attempt++) {
      usleep(200000);
    }
    printf("round %d is done\n", round);
    fflush(stdout);
    sleep(1);
  }
}
