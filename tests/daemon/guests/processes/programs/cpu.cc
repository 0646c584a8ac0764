// Prints what the CPU says about itself, and random numbers that come from it on a real machine.
#include <cpuid.h>
#include <immintrin.h>

#include <cstdio>
#include <random>

int main() {
  unsigned signature, ebx, ecx, edx;
  __cpuid(1, signature, ebx, ecx, edx);
  unsigned long long drawn;
  _rdrand64_step(&drawn);
  std::printf("model %x, rdrand %d, avx512 %d\n", signature, ecx >> 30 & 1, __builtin_cpu_supports("avx512f"));
  std::printf("%llu %u\n", drawn, std::random_device()());
}
