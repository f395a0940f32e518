/* Recorder: a preloaded library that logs what a process does to the files below one directory, in order.
 *
 * It records written bytes, syncs and changes of names. `disk.py` makes from the log what a crash may leave.
 * LOSSY_ROOT is the directory. LOSSY_LOG is the log, with records of op u8 | fd i32 | number i64 | length u32 | bytes
 * in native byte order. Writes through a mapping are not recorded, but LMDB maps its data read-only.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define FDS 4096
static char ours[FDS];
static int log_fd = -1;
static const char *root;
static pid_t recorded_pid;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static void note(char op, int fd, int64_t number, const void *bytes, uint32_t length) {
    int32_t wide = fd;
    struct iovec parts[] = {{&op, 1}, {&wide, 4}, {&number, 8}, {&length, 4}, {(void *)bytes, length}};
    if (REAL(writev)(log_fd, parts, 5) != 17 + (ssize_t)length) abort();
}

static int below(const char *path) { return root && strncmp(path, root, strlen(root)) == 0; }

__attribute__((constructor)) static void begin(void) {
    root = getenv("LOSSY_ROOT");
    const char *path = getenv("LOSSY_LOG");
    if (root && path) log_fd = REAL(open)(path, O_WRONLY | O_CREAT | O_APPEND, 0600);
    if (log_fd < 0) root = NULL;
    /* A child has other files under the same descriptors, so it must not write to this log. */
    recorded_pid = getpid();
    unsetenv("LOSSY_LOG");
}

static int is_ours(int fd) { return fd >= 0 && fd < FDS && ours[fd]; }

static int opened(const char *path, int flags, int fd) {
    /* LMDB opens its data file through a link in the directory of its lock file. */
    char target[4096];
    int error = errno;
    ssize_t length = fd >= 0 && root ? readlink(path, target, sizeof target - 1) : -1;
    errno = error;
    if (length > 0) {
        target[length] = 0;
        path = target;
    }
    if (fd >= 0 && fd < FDS && below(path)) {
        ours[fd] = 1;
        note('O', fd, flags, path, strlen(path));
    }
    return fd;
}

#define OPEN(name)                                               \
    int name(const char *path, int flags, ...) {                 \
        va_list more;                                            \
        va_start(more, flags);                                   \
        mode_t mode = flags & (O_CREAT) ? va_arg(more, mode_t) : 0; \
        va_end(more);                                            \
        pthread_mutex_lock(&lock);                               \
        int fd = opened(path, flags, REAL(name)(path, flags, mode)); \
        pthread_mutex_unlock(&lock);                             \
        return fd;                                               \
    }
OPEN(open)
OPEN(open64)

/* Return the full path of a name below an open directory. */
static const char *full(int at, const char *path, char *room, size_t size) {
    char link[64];
    if (at == AT_FDCWD || path[0] == '/') return path;
    snprintf(link, sizeof link, "/proc/self/fd/%d", at);
    ssize_t length = readlink(link, room, size - 1);
    if (length < 0) return path;
    snprintf(room + length, size - length, "/%s", path);
    return room;
}

#define OPENAT(name)                                             \
    int name(int at, const char *path, int flags, ...) {         \
        char room[4096];                                         \
        va_list more;                                            \
        va_start(more, flags);                                   \
        mode_t mode = flags & (O_CREAT) ? va_arg(more, mode_t) : 0; \
        va_end(more);                                            \
        pthread_mutex_lock(&lock);                               \
        int fd = REAL(name)(at, path, flags, mode);              \
        opened(full(at, path, room, sizeof room), flags, fd);    \
        pthread_mutex_unlock(&lock);                             \
        return fd;                                               \
    }
OPENAT(openat)
OPENAT(openat64)

int close(int fd) {
    /* Between vfork and exec, a child closes its descriptors, and shares the lock and `ours` with its parent. */
    if (getpid() != recorded_pid) return syscall(SYS_close, fd);
    pthread_mutex_lock(&lock);
    if (is_ours(fd)) {
        note('C', fd, 0, NULL, 0);
        ours[fd] = 0;
    }
    int result = REAL(close)(fd);
    pthread_mutex_unlock(&lock);
    return result;
}

/* Return the offset of bytes just written at the file's own position, which is after them by now. */
static int64_t behind(int fd, ssize_t done) { return is_ours(fd) ? (int64_t)REAL(lseek)(fd, 0, SEEK_CUR) - done : 0; }

#define LOGGED(call, op, number, bytes)                          \
    pthread_mutex_lock(&lock);                                   \
    ssize_t done = call;                                         \
    if (is_ours(fd) && done >= 0) note(op, fd, number, bytes, bytes ? done : 0); \
    pthread_mutex_unlock(&lock);                                 \
    return done;

ssize_t write(int fd, const void *bytes, size_t length) {
    /* Python's signal handler writes to a pipe, also in a thread that holds the lock. */
    static ssize_t (*real)(int, const void *, size_t);
    if (!real) real = REAL(write);
    if (!is_ours(fd)) return real(fd, bytes, length);
    LOGGED(real(fd, bytes, length), 'W', behind(fd, done), bytes)
}
ssize_t pwrite(int fd, const void *bytes, size_t length, off_t at) {
    LOGGED(REAL(pwrite)(fd, bytes, length, at), 'W', at, bytes)
}
ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t at) {
    LOGGED(REAL(pwrite64)(fd, bytes, length, at), 'W', at, bytes)
}

static void note_all(int fd, const struct iovec *parts, int count, int64_t at, ssize_t done) {
    for (int i = 0; i < count && done > 0; i++) {
        size_t length = parts[i].iov_len < (size_t)done ? parts[i].iov_len : (size_t)done;
        note('W', fd, at, parts[i].iov_base, length);
        at += length;
        done -= length;
    }
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
    pthread_mutex_lock(&lock);
    ssize_t done = REAL(writev)(fd, parts, count);
    if (is_ours(fd) && done > 0) note_all(fd, parts, count, behind(fd, done), done);
    pthread_mutex_unlock(&lock);
    return done;
}

#define PWRITEV(name, offset)                                    \
    ssize_t name(int fd, const struct iovec *parts, int count, offset at) { \
        pthread_mutex_lock(&lock);                               \
        ssize_t done = REAL(name)(fd, parts, count, at);         \
        if (is_ours(fd)) note_all(fd, parts, count, at, done);   \
        pthread_mutex_unlock(&lock);                             \
        return done;                                             \
    }
PWRITEV(pwritev, off_t)
PWRITEV(pwritev64, off64_t)

/* Python writes with this one. */
#define PWRITEV2(name, offset)                                   \
    ssize_t name(int fd, const struct iovec *parts, int count, offset at, int flags) { \
        pthread_mutex_lock(&lock);                               \
        ssize_t done = REAL(name)(fd, parts, count, at, flags);  \
        if (is_ours(fd)) note_all(fd, parts, count, at, done);   \
        pthread_mutex_unlock(&lock);                             \
        return done;                                             \
    }
PWRITEV2(pwritev2, off_t)
PWRITEV2(pwritev64v2, off64_t)

/* The journal's asynchronous writes use syscall(2). Such a write is recorded when the process learns that it has
 * completed, because nothing is promised before then. Its request and its buffer are still unchanged at that time. */
long syscall(long number, ...) {
    static long (*real)(long, ...);
    if (!real) real = REAL(syscall);
    long word[6];
    va_list more;
    va_start(more, number);
    for (int i = 0; i < 6; i++) word[i] = va_arg(more, long);
    va_end(more);
    long done = real(number, word[0], word[1], word[2], word[3], word[4], word[5]);
    for (long i = 0; number == SYS_io_getevents && i < done; i++) {
        const struct io_event *event = (const struct io_event *)word[3] + i;
        const struct iocb *request = (const struct iocb *)event->obj;
        pthread_mutex_lock(&lock);
        if (is_ours(request->aio_fildes) && event->res > 0)
            note('A', request->aio_fildes, request->aio_offset, (const void *)request->aio_buf, event->res);
        pthread_mutex_unlock(&lock);
    }
    return done;
}

/* The recorder cannot see what the kernel copies. After this error, Python copies with read and write. */
#define REFUSED(name)      \
    ssize_t name(void) {   \
        errno = ENOSYS;    \
        return -1;         \
    }
REFUSED(sendfile)
REFUSED(sendfile64)

/* Imitate the command of macOS that syncs a file and then empties the drive's cache. */
#define F_FULLFSYNC 51
#define FCNTL(name)                                              \
    int name(int fd, int command, ...) {                         \
        va_list more;                                            \
        va_start(more, command);                                 \
        void *argument = va_arg(more, void *);                   \
        va_end(more);                                            \
        if (command != F_FULLFSYNC) return REAL(name)(fd, command, argument); \
        int done = fsync(fd);                                    \
        pthread_mutex_lock(&lock);                               \
        if (is_ours(fd) && done == 0) note('F', fd, 0, NULL, 0); \
        pthread_mutex_unlock(&lock);                             \
        return done;                                             \
    }
FCNTL(fcntl)
FCNTL(fcntl64)

#define PLAIN(name, parameters, call, op, number)                \
    int name parameters {                                        \
        pthread_mutex_lock(&lock);                               \
        int done = call;                                         \
        if (is_ours(fd) && done == 0) note(op, fd, number, NULL, 0); \
        pthread_mutex_unlock(&lock);                             \
        return done;                                             \
    }
PLAIN(fsync, (int fd), REAL(fsync)(fd), 'S', 0)
PLAIN(fdatasync, (int fd), REAL(fdatasync)(fd), 'S', 0)
PLAIN(ftruncate, (int fd, off_t length), REAL(ftruncate)(fd, length), 'T', length)
PLAIN(ftruncate64, (int fd, off64_t length), REAL(ftruncate64)(fd, length), 'T', length)

static int named(char op, const char *from, const char *to, int done) {
    if (done == 0 && (below(from) || (to && below(to)))) {
        char both[8192];
        int length = snprintf(both, sizeof both, "%s\n%s", from, to ? to : "");
        note(op, -1, 0, both, length);
    }
    return done;
}

#define NAMED(name, parameters, call, op, from, to)              \
    int name parameters {                                        \
        pthread_mutex_lock(&lock);                               \
        int done = named(op, from, to, call);                    \
        pthread_mutex_unlock(&lock);                             \
        return done;                                             \
    }
NAMED(rename, (const char *from, const char *to), REAL(rename)(from, to), 'R', from, to)
NAMED(link, (const char *from, const char *to), REAL(link)(from, to), 'L', from, to)
NAMED(linkat, (int at, const char *from, int to_at, const char *to, int flags), REAL(linkat)(at, from, to_at, to, flags), 'L', from, to)
NAMED(unlink, (const char *path), REAL(unlink)(path), 'U', path, NULL)
NAMED(mkdir, (const char *path, mode_t mode), REAL(mkdir)(path, mode), 'M', path, NULL)
NAMED(rmdir, (const char *path), REAL(rmdir)(path), 'D', path, NULL)

int unlinkat(int at, const char *path, int flags) {
    char room[4096];
    pthread_mutex_lock(&lock);
    int done = REAL(unlinkat)(at, path, flags);
    named(flags & AT_REMOVEDIR ? 'D' : 'U', full(at, path, room, sizeof room), NULL, done);
    pthread_mutex_unlock(&lock);
    return done;
}
