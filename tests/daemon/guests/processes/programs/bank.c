// Withdraws from an account until it is overdrawn. With an argument, it crashes instead of saying so.
#include <pthread.h>
#include <stdio.h>
#include <unistd.h>

long balance = 100;

static void withdraw(long amount, int crashes) {
  balance -= amount;
  if (balance < 0 && crashes) *(volatile long *)0 = balance;
  if (balance < 0) dprintf(1, "@detcd fail the account is overdrawn\n");
}

static void *serve(void *crashes) {
  for (long amount = 10;; amount += 10) {
    sleep(1);
    withdraw(amount, crashes != 0);
  }
}

int main(int count, char **words) {
  pthread_t thread;
  pthread_create(&thread, 0, serve, count > 1 ? words : 0);
  pthread_join(thread, 0);
}
