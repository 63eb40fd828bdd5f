/* Delays the threads of a process at random, where they meet other threads, the network or the disk.
 *
 * `cargo xtask prove delays` builds this library, and preloads it into tests and the processes that they start.
 * OARLOCK_DELAY_SEED chooses the delays. OARLOCK_DELAY_COUNTS names the file in which all processes count them. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

/* In the order of `PLACES` in delays.rs. */
enum place { FUTEX, START, SEND, SYNC, PLACES };

/* One of so many passes through a place is delayed. */
static const uint64_t ONE_IN[PLACES] = {[FUTEX] = 16, [START] = 1, [SEND] = 8, [SYNC] = 8};

/* The mapped file, which keeps the counts of a process that is killed. Nothing is delayed without it. */
static _Atomic uint64_t *counts;
static _Thread_local uint64_t random_state;

/* The C library's function. It is looked up at its first use, which may come before `initialize`. */
#define REAL(name)                           \
    ({                                       \
        static void *_Atomic found;          \
        if (!found) {                        \
            found = dlsym(RTLD_NEXT, #name); \
        }                                    \
        (__typeof__(&name))found;            \
    })

__attribute__((constructor)) static void initialize(void) {
    const char *seed = getenv("OARLOCK_DELAY_SEED");
    const char *path = getenv("OARLOCK_DELAY_COUNTS");
    int file = seed && path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    if (file < 0) {
        return;
    }
    void *mapped = mmap(NULL, PLACES * sizeof *counts, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    if (mapped != MAP_FAILED) {
        random_state = strtoull(seed, NULL, 10);
        counts = mapped;
    }
}

/* SplitMix64. */
static uint64_t next_random(void) {
    uint64_t bits = random_state += 0x9e3779b97f4a7c15;
    bits = (bits ^ bits >> 30) * 0xbf58476d1ce4e5b9;
    bits = (bits ^ bits >> 27) * 0x94d049bb133111eb;
    return bits ^ bits >> 31;
}

/* Of 200 delays, one takes up to 50 ms, ten take up to 5 ms, and the others up to 0.3 ms. */
static void delay(enum place place) {
    if (!counts || next_random() % ONE_IN[place] != 0) {
        return;
    }
    uint64_t rank = next_random() % 200;
    uint64_t max_micros = rank == 0 ? 50000 : rank <= 10 ? 5000 : 300;
    struct timespec length = {.tv_nsec = 1000 * (1 + next_random() % max_micros)};
    int saved = errno;
    if (nanosleep(&length, NULL) == 0) {
        atomic_fetch_add(&counts[place], 1);
    }
    errno = saved;
}

#define DELAYED(place, call)            \
    ({                                  \
        delay(place);                   \
        __typeof__(call) result = call; \
        delay(place);                   \
        result;                         \
    })

/* The locks, condition variables and channels of Rust's standard library and of parking_lot wait and wake here. */
long syscall(long number, ...) {
    long args[6]; /* the most that a system call has; the kernel ignores those that it does not need */
    va_list list;
    va_start(list, number);
    for (int at = 0; at < 6; at++) {
        args[at] = va_arg(list, long);
    }
    va_end(list);
    if (number == SYS_futex) {
        return DELAYED(FUTEX, REAL(syscall)(number, args[0], args[1], args[2], args[3], args[4], args[5]));
    }
    return REAL(syscall)(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}

struct start {
    void *(*run)(void *);
    void *argument;
    uint64_t seed;
};

static void *start_late(void *boxed) {
    struct start start = *(struct start *)boxed;
    free(boxed);
    random_state = start.seed;
    delay(START);
    return start.run(start.argument);
}

/* Both threads are delayed, so that either can be the first to go on. */
int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *), void *argument) {
    struct start *start = malloc(sizeof *start);
    if (!start) {
        return EAGAIN;
    }
    *start = (struct start){run, argument, next_random()};
    int error = REAL(pthread_create)(thread, attributes, start_late, start);
    if (error) {
        free(start);
    }
    delay(START);
    return error;
}

ssize_t send(int socket, const void *bytes, size_t length, int flags) {
    return DELAYED(SEND, REAL(send)(socket, bytes, length, flags));
}

ssize_t sendmsg(int socket, const struct msghdr *message, int flags) {
    return DELAYED(SEND, REAL(sendmsg)(socket, message, flags));
}

ssize_t writev(int file, const struct iovec *parts, int count) {
    return DELAYED(SEND, REAL(writev)(file, parts, count));
}

int fsync(int file) {
    return DELAYED(SYNC, REAL(fsync)(file));
}

int fdatasync(int file) {
    return DELAYED(SYNC, REAL(fdatasync)(file));
}
