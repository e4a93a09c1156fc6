// Replaces the system's resolver for the names that end in `.test`, through LD_PRELOAD.
//
// A file with that name in the directory RESOLVER_DIR holds the delay in milliseconds, after
// which the name resolves to 127.0.0.1.
// Each lookup adds a line to the file `lookups` when it starts, and another when it ends.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

static FILE *open_file(const char *name, const char *mode) {
  char path[4096];
  snprintf(path, sizeof path, "%s/%s", getenv("RESOLVER_DIR"), name);
  return fopen(path, mode);
}

static void log_line(const char *line) {
  FILE *log = open_file("lookups", "a");
  if (log) {
    fprintf(log, "%s\n", line);
    fclose(log);
  }
}

int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints,
                struct addrinfo **found) {
  __typeof__(&getaddrinfo) real = dlsym(RTLD_NEXT, "getaddrinfo");
  const char *suffix = host ? strrchr(host, '.') : NULL;
  if (!suffix || strcmp(suffix, ".test") != 0) return real(host, port, hints, found);

  int delay_ms;
  FILE *entry = open_file(host, "r");
  if (!entry) return EAI_NONAME;
  int fields = fscanf(entry, "%d", &delay_ms);
  fclose(entry);
  if (fields != 1) return EAI_NONAME;

  log_line("start");
  struct timespec delay = {delay_ms / 1000, delay_ms % 1000 * 1000000L};
  while (nanosleep(&delay, &delay) != 0) {}
  log_line("end");
  return real("127.0.0.1", port, hints, found);
}
