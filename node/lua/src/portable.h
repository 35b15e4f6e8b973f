/* Gives Lua the results of x86-64 on every CPU, where C leaves a result to the hardware. */

#include <limits.h>
#include <math.h>

/* Truncate a number. x86-64 gives the lowest integer for NaN and for a number out of range. Arm saturates. */
static inline int portable_int(double n) { return fabs(n) < 0x1p31 ? (int)n : INT_MIN; }
static inline long portable_long(double n) { return fabs(n) < 0x1p63 ? (long)n : LONG_MIN; }

/* Truncates a number. A negative number wraps around as on x86-64; Arm would give 0. */
static inline unsigned long portable_unsigned(double n) {
  if (n >= 0x1p63) return n < 0x1p64 ? (unsigned long)n : 0;
  return (unsigned long)portable_long(n);
}

/* Returns the result of an operation on `a` and `b`. A new NaN is negative on x86-64 and positive on Arm, and
   scripts see the sign in `tostring`. */
static inline double with_x86_nan_sign(double result, double a, double b) {
#ifndef __x86_64__
  if (__builtin_expect(isnan(result), 0) && !isnan(a) && !isnan(b)) return copysign(NAN, -1.0);
#endif
  return result;
}
