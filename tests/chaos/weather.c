/* Preloaded library: shifts a node's wall clock and delays or fails its disk syncs. A shared file of three numbers controls it.
 *
 * CHAOS_WEATHER: the file: clock_ns i64 | sync_us i64 | sync_fails i64 (native byte order). Monotonic clocks are unchanged,
 * because neither operators nor NTP can step them.
 *
 * An ordinary commit calls none of the three sync functions. It writes to a file that was opened with O_DSYNC, by io_submit or
 * by pwrite. So these count as syncs, too.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t calm[3];
static volatile int64_t *weather = calm;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("CHAOS_WEATHER");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (fd < 0) return;
    void *mapped = mmap(NULL, sizeof calm, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
    if (mapped != MAP_FAILED) weather = mapped;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = (__typeof__(real))dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        int64_t ns = (int64_t)now->tv_sec * 1000000000 + now->tv_nsec + weather[0];
        now->tv_sec = ns / 1000000000;
        now->tv_nsec = ns % 1000000000;
    }
    return result;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    struct timespec exact;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec;
    now->tv_usec = exact.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *where) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    if (where) *where = exact.tv_sec;
    return exact.tv_sec;
}

/* The delay is read again every 50 ms, so that a sync on a hanging disk returns soon after the disk is repaired. */
static void delay(void) {
    for (int64_t waited = 0, us; (us = weather[1] - waited) > 0; waited += us) {
        if (us > 50000) us = 50000;
        struct timespec left = {0, us * 1000};
        while (nanosleep(&left, &left) < 0 && errno == EINTR) continue;
    }
}

static int disk(void) {
    delay();
    if (weather[2]) {
        errno = EIO;
        return -1;
    }
    return 0;
}

int fdatasync(int fd) {
    static int (*real)(int);
    if (!real) real = (__typeof__(real))dlsym(RTLD_NEXT, "fdatasync");
    return disk() ? -1 : real(fd);
}

int fsync(int fd) {
    static int (*real)(int);
    if (!real) real = (__typeof__(real))dlsym(RTLD_NEXT, "fsync");
    return disk() ? -1 : real(fd);
}

int msync(void *address, size_t length, int flags) {
    static int (*real)(void *, size_t, int);
    if (!real) real = (__typeof__(real))dlsym(RTLD_NEXT, "msync");
    return disk() ? -1 : real(address, length, flags);
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t at) {
    static ssize_t (*real)(int, const void *, size_t, off64_t);
    if (!real) real = (__typeof__(real))dlsym(RTLD_NEXT, "pwrite64");
    if ((fcntl(fd, F_GETFL) & O_DSYNC) && disk()) return -1;
    return real(fd, data, size, at);
}

ssize_t pwrite(int fd, const void *data, size_t size, off_t at) {
    return pwrite64(fd, data, size, at);
}

static long (*real_syscall)(long, ...);

/* Arguments of the delayed io_submit. A node has one write in progress, and keeps its request until the write has ended. */
static long submitted[3];

/* A thread waits, because a slow disk does not block the caller of io_submit. */
static void *submit_later(void *unused) {
    delay();
    if (real_syscall(SYS_io_submit, submitted[0], submitted[1], submitted[2]) != 1) abort();
    return unused;
}

long syscall(long number, ...) {
    if (!real_syscall) real_syscall = (__typeof__(real_syscall))dlsym(RTLD_NEXT, "syscall");
    long a[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) a[i] = va_arg(list, long);
    va_end(list);
    if (number == SYS_io_submit && weather[1] > 0) {
        pthread_t thread;
        for (int i = 0; i < 3; i++) submitted[i] = a[i];
        if (pthread_create(&thread, NULL, submit_later, NULL) != 0) abort();
        pthread_detach(thread);
        return 1;
    }
    long result = real_syscall(number, a[0], a[1], a[2], a[3], a[4], a[5]);
    /* A disk reports its failure at the end of the write. */
    if (number == SYS_io_getevents && result > 0 && weather[2]) ((struct io_event *)a[3])->res = -EIO;
    return result;
}
