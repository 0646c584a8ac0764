// Two threads add to a counter, and make no system call. With an argument, they hold a lock meanwhile.
#include <pthread.h>
#include <stdio.h>

static volatile long counter;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static void *add(void *locks) {
  for (int round = 0; round < 1000; round++) {
    if (locks) pthread_mutex_lock(&mutex);
    counter++;
    if (locks) pthread_mutex_unlock(&mutex);
  }
  return 0;
}

int main(int count, char **words) {
  pthread_t threads[2];
  for (int index = 0; index < 2; index++) pthread_create(&threads[index], 0, add, count > 1 ? words : 0);
  for (int index = 0; index < 2; index++) pthread_join(threads[index], 0);
  if (counter != 2000) printf("@detcd fail the counter is %ld\n", counter);
}
