/* Traffic generator for the packet-loss benchmark.
 *
 *   traffic echo ADDRESS INTERVAL_US   sends numbered ICMP echo requests until SIGTERM
 *   traffic stream ADDRESS PORT        sends 10 messages/s on one TCP connection until SIGTERM
 *   traffic connect ADDRESS PORT       opens 2 TCP connections/s, for one round trip each
 *   traffic serve PORT                 runs a TCP echo server
 *   traffic arp ADDRESS COUNT          sends COUNT ARP requests on eth0 and counts the replies
 *
 * All modes except `serve` print one line of JSON on exit.
 *
 * An echo request is lost if it has no reply REPLY_TIMEOUT_S after the last request, so a slow
 * machine does not cause loss. A stalled sender does not catch up in a burst. It reports the
 * requests that it missed as "skipped".
 *
 * A connection is timed from its first SYN to the reply. The kernel retransmits a SYN after one
 * second, which is too coarse, so `connect` retries sooner with a new socket.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <net/if.h>
#include <netinet/if_ether.h>
#include <netinet/in.h>
#include <netinet/ip.h>
#include <netinet/ip_icmp.h>
#include <netinet/tcp.h>
#include <netpacket/packet.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define REPLY_TIMEOUT_S 4
#define MAX_PACKETS 1000000 /* almost three hours at 100 per second */
#define MAX_GAPS 40     /* gaps that are listed individually */
#define STALL_THRESHOLD_S 0.2
#define CONNECT_TIMEOUT_S 30
#define MAX_PENDING 512 /* more than are opened within CONNECT_TIMEOUT_S */

static volatile sig_atomic_t stopping;
static void request_stop(int signal) { (void)signal; stopping = 1; }

static double read_clock(clockid_t clock) {
  struct timespec t;
  clock_gettime(clock, &t);
  return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

static void wait_for(int fd, short events, double seconds) {
  struct pollfd poll_fd = {.fd = fd, .events = events};
  struct timespec t = {0, 0};
  if (seconds > 0) {
    t.tv_sec = (time_t)seconds;
    t.tv_nsec = (long)((seconds - (double)t.tv_sec) * 1e9);
  }
  ppoll(&poll_fd, 1, &t, NULL);
}

static void fail(const char *what) {
  perror(what);
  exit(1);
}

static uint16_t checksum(const void *data, size_t size) {
  const uint16_t *word = data;
  uint32_t sum = 0;
  for (; size > 1; size -= 2) sum += *word++;
  while (sum >> 16) sum = (sum & 0xffff) + (sum >> 16);
  return (uint16_t)~sum;
}

struct echo {
  struct icmphdr header;
  uint32_t number;
  uint32_t run; /* distinguishes runs that have the same ICMP identifier */
  char filler[40];
};

static double sent_at[MAX_PACKETS];
static char answered[MAX_PACKETS];

static uint32_t read_replies(int fd, uint16_t id, uint32_t run, uint32_t sent, long *duplicates) {
  static uint32_t unique_replies;
  char packet[2048];
  ssize_t size;
  while ((size = recv(fd, packet, sizeof packet, MSG_DONTWAIT)) > 0) {
    size_t ip = (size_t)((struct iphdr *)packet)->ihl * 4;
    struct echo reply;
    if ((size_t)size < ip + sizeof reply) continue;
    memcpy(&reply, packet + ip, sizeof reply);
    if (reply.header.type != ICMP_ECHOREPLY || reply.header.un.echo.id != id || reply.run != run || reply.number >= sent) continue;
    if (answered[reply.number]) ++*duplicates;
    else unique_replies++;
    answered[reply.number] = 1;
  }
  return unique_replies;
}

static int echo(const char *address, double interval) {
  struct sockaddr_in to = {.sin_family = AF_INET};
  if (!inet_aton(address, &to.sin_addr) || interval <= 0) return 2;
  int fd = socket(AF_INET, SOCK_RAW, IPPROTO_ICMP), size = 1 << 22;
  if (fd < 0) fail("socket");
  setsockopt(fd, SOL_SOCKET, SO_RCVBUFFORCE, &size, sizeof size);
  struct echo packet;
  memset(&packet, 0, sizeof packet);
  packet.header.type = ICMP_ECHO;
  packet.header.un.echo.id = (uint16_t)getpid();
  packet.run = (uint32_t)time(NULL);
  uint32_t sent = 0;
  long send_errors = 0, skipped = 0, duplicates = 0;
  double next = read_clock(CLOCK_MONOTONIC), stop_reading = 0;
  for (;;) {
    double now = read_clock(CLOCK_MONOTONIC);
    if (stopping && stop_reading == 0) stop_reading = now + REPLY_TIMEOUT_S;
    if (stopping && now >= stop_reading) break;
    if (!stopping && sent < MAX_PACKETS && now >= next) {
      if (now - next > STALL_THRESHOLD_S) {
        skipped += (long)((now - next) / interval);
        next = now;
      }
      packet.number = sent;
      packet.header.un.echo.sequence = htons((uint16_t)sent);
      packet.header.checksum = 0;
      packet.header.checksum = checksum(&packet, sizeof packet);
      sent_at[sent++] = read_clock(CLOCK_REALTIME);
      if (sendto(fd, &packet, sizeof packet, 0, (struct sockaddr *)&to, sizeof to) < 0) send_errors++;
      next += interval;
    }
    if (read_replies(fd, packet.header.un.echo.id, packet.run, sent, &duplicates) == sent && stopping) break;
    wait_for(fd, POLLIN, (stopping ? stop_reading : next) - read_clock(CLOCK_MONOTONIC));
  }
  /* A gap lasts from its first lost request to the next request that got a reply. */
  uint32_t lost = 0;
  double longest = 0;
  int gaps = 0;
  printf("{\"gaps\": [");
  for (uint32_t i = 0; i < sent;) {
    uint32_t until = i;
    while (until < sent && !answered[until]) until++;
    if (until > i) {
      double duration = (until < sent ? sent_at[until] : sent_at[sent - 1] + interval) - sent_at[i];
      if (duration > longest) longest = duration;
      if (gaps < MAX_GAPS) printf("%s{\"at\": %.3f, \"lost\": %u, \"s\": %.3f}", gaps ? ", " : "", sent_at[i], until - i, duration);
      gaps++;
      lost += until - i;
    }
    i = until > i ? until : i + 1;
  }
  printf("], \"sent\": %u, \"lost\": %u, \"longest_gap_s\": %.3f, \"send_errors\": %ld, \"skipped\": %ld, \"duplicates\": %ld}\n", sent, lost, longest, send_errors, skipped, duplicates);
  return 0;
}

static int stream(const char *address, int port) {
  struct sockaddr_in to = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
  if (!inet_aton(address, &to.sin_addr)) return 2;
  int fd = socket(AF_INET, SOCK_STREAM, 0), on = 1;
  if (fd < 0) fail("socket");
  if (connect(fd, (struct sockaddr *)&to, sizeof to) < 0) fail("connect");
  struct sockaddr_in local;
  socklen_t local_size = sizeof local;
  getsockname(fd, (struct sockaddr *)&local, &local_size);
  fprintf(stderr, "%d\n", ntohs(local.sin_port)); /* identifies the conntrack entry */
  setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
  fcntl(fd, F_SETFL, O_NONBLOCK);
  uint64_t sent = 0, received = 0, bytes = 0, out_of_order = 0;
  char buffer[8];
  size_t buffered = 0;
  int broken = 0;
  double next = read_clock(CLOCK_MONOTONIC), stop_reading = 0;
  while (!broken) {
    double now = read_clock(CLOCK_MONOTONIC);
    if (stopping && stop_reading == 0) stop_reading = now + 10 * REPLY_TIMEOUT_S; /* allows for TCP backoff */
    if (stopping && (received == sent || now >= stop_reading)) break;
    if (!stopping && now >= next) {
      ssize_t size = send(fd, &sent, sizeof sent, MSG_NOSIGNAL);
      if (size == (ssize_t)sizeof sent) sent++;
      else if (size > 0) broken = 1; /* partial writes are not handled */
      else if (errno != EAGAIN) broken = errno;
      next = now + .1;
    }
    ssize_t size;
    while ((size = recv(fd, buffer + buffered, sizeof buffer - buffered, 0)) > 0) {
      buffered += (size_t)size;
      bytes += (uint64_t)size;
      if (buffered == sizeof buffer) {
        uint64_t number;
        memcpy(&number, buffer, sizeof number);
        if (number != received) out_of_order++;
        received++;
        buffered = 0;
      }
    }
    if (size == 0) broken = ECONNRESET;
    else if (size < 0 && errno != EAGAIN) broken = errno;
    wait_for(fd, POLLIN, (stopping ? stop_reading : next) - read_clock(CLOCK_MONOTONIC));
  }
  printf("{\"sent\": %llu, \"answered\": %llu, \"out_of_order\": %llu, \"broken\": \"%s\"}\n", (unsigned long long)sent, (unsigned long long)received,
         (unsigned long long)out_of_order, broken ? strerror(broken) : "");
  return 0;
}

static int connections(const char *address, int port) {
  struct sockaddr_in to = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
  if (!inet_aton(address, &to.sin_addr)) return 2;
  static struct { double started, retry_at; int tries, request_sent; } pending[MAX_PENDING];
  static struct pollfd fds[MAX_PENDING];
  int waiting = 0, opened = 0, failed = 0;
  double next = read_clock(CLOCK_MONOTONIC), slowest = 0, slowest_at = 0;
  while (!stopping || waiting) {
    double now = read_clock(CLOCK_MONOTONIC);
    if (!stopping && now >= next && waiting < MAX_PENDING) {
      memset(&pending[waiting], 0, sizeof pending[waiting]);
      pending[waiting].started = now;
      fds[waiting++] = (struct pollfd){.fd = -1};
      opened++;
      next = now + .5; /* a higher rate overloads an emulated gateway */
    }
    for (int i = 0; i < waiting; i++) {
      char byte = 0;
      int error = 0, done = now - pending[i].started >= CONNECT_TIMEOUT_S;
      socklen_t size = sizeof error;
      if (done) failed++;
      else if (fds[i].revents && pending[i].request_sent && recv(fds[i].fd, &byte, 1, 0) == 1) {
        done = 1;
        if (now - pending[i].started > slowest) {
          slowest = now - pending[i].started;
          slowest_at = read_clock(CLOCK_REALTIME) - slowest;
        }
      } else if (fds[i].revents && !pending[i].request_sent && !getsockopt(fds[i].fd, SOL_SOCKET, SO_ERROR, &error, &size) && !error && send(fds[i].fd, &byte, 1, MSG_NOSIGNAL) == 1) {
        pending[i].request_sent = 1;
        fds[i].events = POLLIN;
      } else if (fds[i].revents || (!pending[i].request_sent && now >= pending[i].retry_at)) {
        if (fds[i].fd >= 0) close(fds[i].fd);
        fds[i].fd = -1;
        pending[i].request_sent = 0;
        if (now >= pending[i].retry_at) {
          pending[i].retry_at = now + (++pending[i].tries <= 4 ? .25 : 1); /* leaves time for slow replies */
          fds[i] = (struct pollfd){.fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0), .events = POLLOUT};
          if (fds[i].fd < 0) fail("socket");
          connect(fds[i].fd, (struct sockaddr *)&to, sizeof to); /* checked with SO_ERROR above */
        }
      }
      if (done) {
        if (fds[i].fd >= 0) close(fds[i].fd);
        pending[i] = pending[--waiting];
        fds[i--] = fds[waiting];
      }
    }
    double delay = stopping ? .05 : next - read_clock(CLOCK_MONOTONIC);
    poll(fds, (nfds_t)waiting, delay > 0 ? (int)(delay * 1000) + 1 : 0);
  }
  printf("{\"opened\": %d, \"slowest_s\": %.3f, \"slowest_at\": %.3f, \"failed\": %d}\n", opened, slowest, slowest_at, failed);
  return 0;
}

static _Noreturn void serve(int port) {
  struct sockaddr_in local = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
  int fd = socket(AF_INET, SOCK_STREAM, 0), epoll_fd = epoll_create1(0), on = 1;
  if (fd < 0 || epoll_fd < 0) fail("socket");
  setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  if (bind(fd, (struct sockaddr *)&local, sizeof local) < 0 || listen(fd, 2 * MAX_PENDING) < 0) fail("listen");
  struct epoll_event event = {.events = EPOLLIN, .data.fd = fd};
  epoll_ctl(epoll_fd, EPOLL_CTL_ADD, fd, &event);
  for (;;) {
    if (epoll_wait(epoll_fd, &event, 1, -1) != 1) continue;
    int peer = event.data.fd;
    if (peer == fd) {
      if ((peer = accept(fd, NULL, NULL)) < 0) continue;
      setsockopt(peer, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
      event.data.fd = peer;
      epoll_ctl(epoll_fd, EPOLL_CTL_ADD, peer, &event);
      continue;
    }
    char buffer[4096];
    ssize_t size = recv(peer, buffer, sizeof buffer, 0);
    if (size <= 0 || send(peer, buffer, (size_t)size, MSG_NOSIGNAL | MSG_DONTWAIT) != size) close(peer);
  }
}

/* If two gateways are active, there are more replies than requests. */
static int arp(const char *address, int count) {
  struct in_addr wanted;
  if (!inet_aton(address, &wanted) || count <= 0) return 2;
  int fd = socket(AF_PACKET, SOCK_DGRAM, htons(ETH_P_ARP)), requests = 0, replies = 0;
  struct ifreq device = {.ifr_name = "eth0"};
  struct sockaddr_ll to = {.sll_family = AF_PACKET, .sll_protocol = htons(ETH_P_ARP), .sll_halen = ETH_ALEN, .sll_addr = {255, 255, 255, 255, 255, 255}};
  struct ether_arp request = {.ea_hdr = {htons(ARPHRD_ETHER), htons(ETH_P_IP), ETH_ALEN, 4, htons(ARPOP_REQUEST)}};
  int ioctl_fd = socket(AF_INET, SOCK_DGRAM, 0);
  if (fd < 0 || ioctl_fd < 0) fail("socket");
  if (ioctl(fd, SIOCGIFINDEX, &device) < 0) fail("eth0");
  to.sll_ifindex = device.ifr_ifindex;
  if (ioctl(fd, SIOCGIFHWADDR, &device) < 0) fail("hardware address of eth0");
  memcpy(request.arp_sha, device.ifr_hwaddr.sa_data, ETH_ALEN);
  if (ioctl(ioctl_fd, SIOCGIFADDR, &device) < 0) fail("address of eth0");
  memcpy(request.arp_spa, &((struct sockaddr_in *)&device.ifr_addr)->sin_addr, 4);
  memcpy(request.arp_tpa, &wanted, 4);
  for (double next = read_clock(CLOCK_MONOTONIC), until = next; !stopping;) {
    double now = read_clock(CLOCK_MONOTONIC);
    if (requests < count && now >= next) {
      if (sendto(fd, &request, sizeof request, 0, (struct sockaddr *)&to, sizeof to) < 0) fail("sendto");
      requests++;
      next = now + .2;
      until = now + 2;
    }
    if (requests == count && now >= until) break;
    struct ether_arp reply;
    while (recv(fd, &reply, sizeof reply, MSG_DONTWAIT) >= (ssize_t)sizeof reply)
      if (ntohs(reply.ea_hdr.ar_op) == ARPOP_REPLY && !memcmp(reply.arp_spa, &wanted, 4)) replies++;
    wait_for(fd, POLLIN, (requests < count ? next : until) - read_clock(CLOCK_MONOTONIC));
  }
  printf("{\"requests\": %d, \"replies\": %d}\n", requests, replies);
  return 0;
}

int main(int argc, char **argv) {
  struct sched_param priority = {.sched_priority = 10};
  sched_setscheduler(0, SCHED_RR, &priority); /* best effort: the measured event keeps the CPUs busy */
  const char *mode = argc > 2 ? argv[1] : "";
  if (argc == 3 && !strcmp(mode, "serve")) serve(atoi(argv[2]));
  signal(SIGTERM, request_stop);
  signal(SIGINT, request_stop);
  if (argc == 4 && !strcmp(mode, "echo")) return echo(argv[2], atof(argv[3]) / 1e6);
  if (argc == 4 && !strcmp(mode, "stream")) return stream(argv[2], atoi(argv[3]));
  if (argc == 4 && !strcmp(mode, "connect")) return connections(argv[2], atoi(argv[3]));
  if (argc == 4 && !strcmp(mode, "arp")) return arp(argv[2], atoi(argv[3]));
  fprintf(stderr, "usage: traffic echo ADDRESS INTERVAL_US | stream ADDRESS PORT | connect ADDRESS PORT | serve PORT | arp ADDRESS COUNT\n");
  return 2;
}
