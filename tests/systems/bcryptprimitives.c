// Rust's standard library imports ProcessPrng, which Wine 8 lacks. RtlGenRandom does the same job.

__declspec(dllimport) unsigned char SystemFunction036(void *buffer, unsigned long length);

__declspec(dllexport) int ProcessPrng(void *buffer, unsigned long long length) {
  return SystemFunction036(buffer, (unsigned long)length);
}
