// Waits for other threads without a system call. The argument names the kind of the loop.
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <unistd.h>

static atomic_int flag;
static atomic_int turn;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static void *set_later(void *unused) {
  usleep(300000);
  pthread_mutex_lock(&mutex);
  flag = 1;
  pthread_mutex_unlock(&mutex);
  return unused;
}

static __attribute__((noinline)) long pause_until_set(void) {
  while (!flag) __builtin_ia32_pause();
  return 0;
}

static long yield_until_set(void) {
  long rounds = 0;
  for (; !flag; rounds++) sched_yield();
  // Without longer and longer pauses, 300 ms would take 15,000 calls.
  return rounds < 500 ? rounds : -1;
}

static long lock_until_set(void) {
  for (int seen = 0; !seen; pthread_mutex_unlock(&mutex)) {
    pthread_mutex_lock(&mutex);
    seen = flag;
  }
  return 0;
}

static __attribute__((noinline)) long count_until_set(void) {
  long rounds = 0;
  while (!flag) rounds++;
  return rounds;
}

// The path of this loop depends on its counter, so it looks like a computation.
static __attribute__((noinline)) long branch_until_set(void) {
  volatile long odd = 0;
  for (long rounds = 0; !flag; rounds++)
    if (rounds % 3) odd++;
  return odd;
}

static long generate_until_set(void) {
  // This is `xor eax, eax; again: inc rax; cmp dword ptr [rdi], 0; je again; ret`.
  static const unsigned char code[] = {0x31, 0xc0, 0x48, 0xff, 0xc0, 0x83, 0x3f, 0x00, 0x74, 0xf8, 0xc3};
  void *page = mmap(0, 4096, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  long rounds = ((long (*)(atomic_int *))memcpy(page, code, sizeof code))(&flag);
  return memcmp(page, code, 2) == 0 ? rounds : -1;
}

static void *play(void *own) {
  for (int round = 0; round < 500; round++) {
    while (turn % 2 != (own != 0)) {}
    turn++;
  }
  return 0;
}

static volatile long beats;

static void *beat(void *unused) {
  while (!flag) beats++;
  return unused;
}

// Other threads see the rounds of a loop, so it must go on although nothing that it reads changes.
static long watch_beats(void) {
  pthread_t other;
  pthread_create(&other, 0, beat, 0);
  usleep(100000);
  long before = beats;
  usleep(100000);
  flag = 1;
  pthread_join(other, 0);
  return beats > before + 1 ? beats : -1;
}

static void set_flag(int signal) { flag = signal; }

int main(int count, char **words) {
  const char *kind = words[1];
  pthread_t other;
  if (strcmp(kind, "ping-pong") == 0) {
    pthread_create(&other, 0, play, &other);
    play(0);
    pthread_join(other, 0);
    return printf("done after %d\n", turn) < 0;
  }
  if (strcmp(kind, "beat") == 0) return printf("done after %ld\n", watch_beats()) < 0;
  // A timer on CPU time needs the loop to go on, too.
  if (strcmp(kind, "timer") == 0) {
    signal(SIGVTALRM, set_flag);
    setitimer(ITIMER_VIRTUAL, &(struct itimerval){.it_value.tv_usec = 5000}, 0);
    return printf("done after %ld\n", pause_until_set()) < 0;
  }
  // With a second argument, nothing ends the loop.
  if (count == 2) pthread_create(&other, 0, set_later, 0);
  long rounds = strcmp(kind, "pause") == 0    ? pause_until_set()
                : strcmp(kind, "mutex") == 0  ? lock_until_set()
                : strcmp(kind, "yield") == 0  ? yield_until_set()
                : strcmp(kind, "count") == 0  ? count_until_set()
                : strcmp(kind, "branch") == 0 ? branch_until_set()
                                              : generate_until_set();
  return printf("done after %ld\n", rounds) < 0;
}
