/* Traffic generator for the packet-loss benchmark.
 *
 *   traffic echo ADDRESS INTERVAL_US   sends numbered ICMP echo requests until SIGTERM
 *   traffic stream ADDRESS PORT        sends 10 messages/s on one TCP connection until SIGTERM
 *   traffic connect ADDRESS PORT       opens 2 TCP connections/s, for one round trip each
 *   traffic download ADDRESS PORT      receives on one TCP connection, and sends no data itself
 *   traffic source PORT                sends 10 bytes/s to each client of `download`
 *   traffic serve PORT                 runs a TCP echo server
 *   traffic arp ADDRESS COUNT          sends 5 ARP requests/s on eth0, until COUNT or SIGTERM
 *
 * All modes except `source` and `serve` print one line of JSON on exit.
 *
 * An echo request is lost if it has no reply REPLY_TIMEOUT_S after the last request, so a slow
 * machine does not cause loss. A stalled sender does not catch up in a burst. It reports the
 * requests that it missed as "skipped".
 *
 * A connection is timed from its first SYN to the reply. The kernel retransmits a SYN after one
 * second, which is too coarse, so `connect` retries sooner with a new socket. Each connection has
 * its own TTL. Where OpenFlow rules look at that, the datapath has no flow for it, as for the first
 * connection to a peer.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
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
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define EXIT_USAGE 2

#define REPLY_TIMEOUT_S 4
#define STALL_THRESHOLD_S 0.2
/* Almost three hours at 100 packets per second. */
#define MAX_PACKETS 1000000
#define MAX_LISTED_GAPS 10000

#define STREAM_INTERVAL_S 0.1
/* Allows for the backoff of TCP retransmissions. */
#define STREAM_REPLY_TIMEOUT_S 40

/* A higher rate overloads an emulated gateway. */
#define CONNECT_INTERVAL_S 0.5
#define CONNECT_TIMEOUT_S 30
/* Later attempts wait longer, which leaves time for slow replies. */
#define FAST_ATTEMPTS 4
#define FAST_RETRY_INTERVAL_S 0.25
#define SLOW_RETRY_INTERVAL_S 1.0
#define SHUTDOWN_POLL_INTERVAL_S 0.05
/* More connections than are opened within CONNECT_TIMEOUT_S. */
#define MAX_PENDING 512
/* A TTL is used again only after its datapath flows have expired. */
#define MIN_TTL 100
#define TTL_COUNT 150

#define ARP_INTERVAL_S 0.2
#define ARP_REPLY_TIMEOUT_S 2

static volatile sig_atomic_t stopping;

static void request_stop(int signal) {
  (void)signal;
  stopping = 1;
}

static _Noreturn void fail(const char *what) {
  perror(what);
  exit(EXIT_FAILURE);
}

static double read_clock(clockid_t clock) {
  struct timespec time;
  clock_gettime(clock, &time);
  return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static double monotonic_time(void) { return read_clock(CLOCK_MONOTONIC); }

/* Waits until `fd` is readable, a signal arrives or the monotonic clock reaches `deadline`. */
static void wait_until_readable(int fd, double deadline) {
  double seconds = deadline - monotonic_time();
  struct timespec timeout = {0, 0};
  if (seconds > 0) {
    timeout.tv_sec = (time_t)seconds;
    timeout.tv_nsec = (long)((seconds - (double)timeout.tv_sec) * 1e9);
  }

  struct pollfd poll_fd = {.fd = fd, .events = POLLIN};
  ppoll(&poll_fd, 1, &timeout, NULL);
}

static struct sockaddr_in parse_address(const char *address, int port) {
  struct sockaddr_in parsed = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
  if (!inet_aton(address, &parsed.sin_addr)) {
    fprintf(stderr, "not an IPv4 address: %s\n", address);
    exit(EXIT_USAGE);
  }
  return parsed;
}

static int open_socket(int domain, int type, int protocol) {
  int fd = socket(domain, type, protocol);
  if (fd < 0) {
    fail("socket");
  }
  return fd;
}

static void set_option(int fd, int level, int name, int value) {
  setsockopt(fd, level, name, &value, sizeof value);
}

/* traffic echo */

struct echo_packet {
  struct icmphdr header;
  uint32_t number;
  /* Distinguishes runs that have the same ICMP identifier. */
  uint32_t run;
  char filler[40];
};

struct echo_state {
  int fd;
  struct sockaddr_in peer;
  struct echo_packet request;
  uint32_t sent;
  uint32_t answered;
  long send_errors;
  long skipped;
  long duplicates;
  /* By packet number. The times are Unix timestamps. */
  double sent_at[MAX_PACKETS];
  bool has_reply[MAX_PACKETS];
};

/* The Internet checksum (RFC 1071) of an even number of bytes. */
static uint16_t checksum(const void *data, size_t size) {
  uint32_t sum = 0;
  for (size_t offset = 0; offset < size; offset += sizeof(uint16_t)) {
    uint16_t word;
    memcpy(&word, (const char *)data + offset, sizeof word);
    sum += word;
  }
  while (sum >> 16) {
    sum = (sum & 0xffff) + (sum >> 16);
  }
  return (uint16_t)~sum;
}

static void send_echo_request(struct echo_state *state) {
  struct echo_packet *request = &state->request;
  request->number = state->sent;
  request->header.un.echo.sequence = htons((uint16_t)state->sent);
  request->header.checksum = 0;
  request->header.checksum = checksum(request, sizeof *request);

  state->sent_at[state->sent] = read_clock(CLOCK_REALTIME);
  state->sent++;

  struct sockaddr *peer = (struct sockaddr *)&state->peer;
  if (sendto(state->fd, request, sizeof *request, 0, peer, sizeof state->peer) < 0) {
    state->send_errors++;
  }
}

static bool is_own_reply(const struct echo_state *state, const struct echo_packet *reply) {
  return reply->header.type == ICMP_ECHOREPLY &&
         reply->header.un.echo.id == state->request.header.un.echo.id &&
         reply->run == state->request.run && reply->number < state->sent;
}

static void read_echo_replies(struct echo_state *state) {
  char packet[2048];
  ssize_t size;
  while ((size = recv(state->fd, packet, sizeof packet, MSG_DONTWAIT)) > 0) {
    size_t ip_header_size = (size_t)((struct iphdr *)packet)->ihl * 4;
    struct echo_packet reply;
    if ((size_t)size < ip_header_size + sizeof reply) {
      continue;
    }
    memcpy(&reply, packet + ip_header_size, sizeof reply);
    if (!is_own_reply(state, &reply)) {
      continue;
    }

    if (state->has_reply[reply.number]) {
      state->duplicates++;
    } else {
      state->has_reply[reply.number] = true;
      state->answered++;
    }
  }
}

/* A gap lasts from its first lost request to the next request that got a reply. */
static void print_echo_results(const struct echo_state *state, double interval) {
  double longest = 0;
  int gaps = 0;

  printf("{\"gaps\": [");
  uint32_t end = 0;
  for (uint32_t start = 0; start < state->sent; start = end + 1) {
    end = start;
    while (end < state->sent && !state->has_reply[end]) {
      end++;
    }
    if (end == start) {
      continue;
    }

    double ended_at = end < state->sent ? state->sent_at[end] : state->sent_at[end - 1] + interval;
    double duration = ended_at - state->sent_at[start];
    if (duration > longest) {
      longest = duration;
    }
    if (gaps < MAX_LISTED_GAPS) {
      printf("%s{\"at\": %.3f, \"lost\": %u, \"s\": %.3f}", gaps ? ", " : "", state->sent_at[start],
             end - start, duration);
    }
    gaps++;
  }

  printf("], \"sent\": %u, \"lost\": %u, \"longest_gap_s\": %.3f, ", state->sent,
         state->sent - state->answered, longest);
  printf("\"send_errors\": %ld, \"skipped\": %ld, \"duplicates\": %ld}\n", state->send_errors,
         state->skipped, state->duplicates);
}

static void run_echo(const char *address, double interval) {
  static struct echo_state state; /* Too large for the stack. */
  state.peer = parse_address(address, 0);
  state.fd = open_socket(AF_INET, SOCK_RAW, IPPROTO_ICMP);
  set_option(state.fd, SOL_SOCKET, SO_RCVBUFFORCE, 4 * 1024 * 1024);
  state.request.header.type = ICMP_ECHO;
  state.request.header.un.echo.id = (uint16_t)getpid();
  state.request.run = (uint32_t)time(NULL);

  double send_at = monotonic_time();
  while (!stopping && state.sent < MAX_PACKETS) {
    double now = monotonic_time();
    if (now - send_at > STALL_THRESHOLD_S) {
      state.skipped += (long)((now - send_at) / interval);
      send_at = now;
    }
    if (now >= send_at) {
      send_echo_request(&state);
      send_at += interval;
    }
    wait_until_readable(state.fd, send_at);
    read_echo_replies(&state);
  }

  double deadline = monotonic_time() + REPLY_TIMEOUT_S;
  while (state.answered < state.sent && monotonic_time() < deadline) {
    wait_until_readable(state.fd, deadline);
    read_echo_replies(&state);
  }
  print_echo_results(&state, interval);
}

/* traffic stream */

/* Each message is its own sequence number. */
struct stream_state {
  int fd;
  uint64_t sent;
  uint64_t received;
  uint64_t out_of_order;
  /* The part of the next reply that has arrived. */
  char buffer[sizeof(uint64_t)];
  size_t buffered;
  /* The errno that broke the connection, or 0. */
  int error;
};

static void send_message(struct stream_state *state) {
  ssize_t size = send(state->fd, &state->sent, sizeof state->sent, MSG_NOSIGNAL);
  if (size == (ssize_t)sizeof state->sent) {
    state->sent++;
  } else if (size >= 0) {
    state->error = EMSGSIZE; /* Partial writes are not handled. */
  } else if (errno != EAGAIN) {
    state->error = errno;
  }
}

static void read_messages(struct stream_state *state) {
  for (;;) {
    size_t missing = sizeof state->buffer - state->buffered;
    ssize_t size = recv(state->fd, state->buffer + state->buffered, missing, 0);
    if (size == 0) {
      state->error = ECONNRESET;
    } else if (size < 0 && errno != EAGAIN) {
      state->error = errno;
    }
    if (size <= 0) {
      return;
    }

    state->buffered += (size_t)size;
    if (state->buffered == sizeof state->buffer) {
      uint64_t number;
      memcpy(&number, state->buffer, sizeof number);
      if (number != state->received) {
        state->out_of_order++;
      }
      state->received++;
      state->buffered = 0;
    }
  }
}

/* The caller finds the connection's conntrack entry by this port. */
static void print_local_port(int fd) {
  struct sockaddr_in local;
  socklen_t size = sizeof local;
  if (getsockname(fd, (struct sockaddr *)&local, &size) < 0) {
    fail("getsockname");
  }
  fprintf(stderr, "%d\n", ntohs(local.sin_port));
}

static void run_stream(const char *address, int port) {
  struct sockaddr_in peer = parse_address(address, port);
  struct stream_state state = {.fd = open_socket(AF_INET, SOCK_STREAM, 0)};
  if (connect(state.fd, (struct sockaddr *)&peer, sizeof peer) < 0) {
    fail("connect");
  }
  print_local_port(state.fd);
  set_option(state.fd, IPPROTO_TCP, TCP_NODELAY, 1);
  fcntl(state.fd, F_SETFL, O_NONBLOCK);

  double send_at = monotonic_time();
  while (!stopping && !state.error) {
    double now = monotonic_time();
    if (now >= send_at) {
      send_message(&state);
      send_at = now + STREAM_INTERVAL_S;
    }
    wait_until_readable(state.fd, send_at);
    read_messages(&state);
  }

  double deadline = monotonic_time() + STREAM_REPLY_TIMEOUT_S;
  while (!state.error && state.received < state.sent && monotonic_time() < deadline) {
    wait_until_readable(state.fd, deadline);
    read_messages(&state);
  }

  printf("{\"sent\": %" PRIu64 ", \"answered\": %" PRIu64 ", ", state.sent, state.received);
  printf("\"out_of_order\": %" PRIu64 ", \"broken\": \"%s\"}\n", state.out_of_order,
         state.error ? strerror(state.error) : "");
}

/* traffic connect */

/* A connection that has not completed its round trip. Its socket is in a separate pollfd. */
struct connection {
  double started_at;
  double retry_at;
  int attempts;
  int ttl;
  bool request_sent;
};

/* Sends one byte if the handshake has succeeded. Returns whether it did. */
static bool send_request(int fd) {
  int error = 0;
  socklen_t size = sizeof error;
  if (getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &size) < 0 || error) {
    return false;
  }
  return send(fd, "", 1, MSG_NOSIGNAL) == 1;
}

static void close_socket(struct pollfd *poll_fd) {
  if (poll_fd->fd >= 0) {
    close(poll_fd->fd);
  }
  *poll_fd = (struct pollfd){.fd = -1};
}

static void start_attempt(struct connection *connection, struct pollfd *poll_fd,
                          const struct sockaddr_in *peer, double now) {
  connection->attempts++;
  bool is_fast = connection->attempts <= FAST_ATTEMPTS;
  connection->retry_at = now + (is_fast ? FAST_RETRY_INTERVAL_S : SLOW_RETRY_INTERVAL_S);

  close_socket(poll_fd);
  poll_fd->fd = open_socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
  poll_fd->events = POLLOUT;
  set_option(poll_fd->fd, IPPROTO_IP, IP_TTL, connection->ttl);
  /* send_request checks the result. */
  connect(poll_fd->fd, (const struct sockaddr *)peer, sizeof *peer);
}

/* Handles the events of a connection's socket, and retries if due. Returns whether the reply has
 * arrived. */
static bool advance_connection(struct connection *connection, struct pollfd *poll_fd,
                               const struct sockaddr_in *peer, double now) {
  if (poll_fd->revents) {
    char reply;
    if (connection->request_sent && recv(poll_fd->fd, &reply, 1, 0) == 1) {
      return true;
    }
    if (!connection->request_sent && send_request(poll_fd->fd)) {
      connection->request_sent = true;
      poll_fd->events = POLLIN;
      return false;
    }
    close_socket(poll_fd);
    connection->request_sent = false;
  }

  if (!connection->request_sent && now >= connection->retry_at) {
    start_attempt(connection, poll_fd, peer, now);
  }
  return false;
}

static void run_connect(const char *address, int port) {
  struct sockaddr_in peer = parse_address(address, port);
  static struct connection connections[MAX_PENDING];
  static struct pollfd poll_fds[MAX_PENDING];
  int pending = 0;
  int opened = 0;
  int failed = 0;
  double slowest = 0;
  double slowest_at = 0;

  double open_at = monotonic_time();
  while (!stopping || pending > 0) {
    double now = monotonic_time();
    if (!stopping && now >= open_at && pending < MAX_PENDING) {
      int ttl = MIN_TTL + opened % TTL_COUNT;
      connections[pending] = (struct connection){.started_at = now, .ttl = ttl};
      poll_fds[pending] = (struct pollfd){.fd = -1};
      pending++;
      opened++;
      open_at = now + CONNECT_INTERVAL_S;
    }

    /* Backwards, because the last entry replaces one that has finished. */
    for (int i = pending - 1; i >= 0; i--) {
      double elapsed = now - connections[i].started_at;
      if (elapsed >= CONNECT_TIMEOUT_S) {
        failed++;
      } else if (!advance_connection(&connections[i], &poll_fds[i], &peer, now)) {
        continue;
      } else if (elapsed > slowest) {
        slowest = elapsed;
        slowest_at = read_clock(CLOCK_REALTIME) - elapsed;
      }

      close_socket(&poll_fds[i]);
      pending--;
      connections[i] = connections[pending];
      poll_fds[i] = poll_fds[pending];
    }

    double delay = stopping ? SHUTDOWN_POLL_INTERVAL_S : open_at - monotonic_time();
    poll(poll_fds, (nfds_t)pending, delay > 0 ? (int)(delay * 1000) + 1 : 0);
  }

  printf("{\"opened\": %d, \"slowest_s\": %.3f, \"slowest_at\": %.3f, \"failed\": %d}\n", opened,
         slowest, slowest_at, failed);
}

/* traffic download and traffic source */

static void run_download(const char *address, int port) {
  struct sockaddr_in peer = parse_address(address, port);
  int fd = open_socket(AF_INET, SOCK_STREAM, 0);
  if (connect(fd, (struct sockaddr *)&peer, sizeof peer) < 0) {
    fail("connect");
  }

  double received_at = monotonic_time();
  double longest_stall = 0;
  bool is_broken = false;
  while (!stopping && !is_broken) {
    wait_until_readable(fd, monotonic_time() + STREAM_INTERVAL_S);
    double now = monotonic_time();
    if (now - received_at > longest_stall) {
      longest_stall = now - received_at;
    }

    char buffer[4096];
    ssize_t size = recv(fd, buffer, sizeof buffer, MSG_DONTWAIT);
    if (size > 0) {
      received_at = now;
    }
    is_broken = size == 0 || (size < 0 && errno != EAGAIN);
  }
  printf("{\"longest_stall_s\": %.1f, \"last_stall_s\": %.1f, \"broken\": %s}\n", longest_stall,
         monotonic_time() - received_at, is_broken ? "true" : "false");
}

static int open_listener(int port) {
  struct sockaddr_in local = parse_address("0.0.0.0", port);
  int listener = open_socket(AF_INET, SOCK_STREAM, 0);
  set_option(listener, SOL_SOCKET, SO_REUSEADDR, 1);
  if (bind(listener, (struct sockaddr *)&local, sizeof local) < 0) {
    fail("bind");
  }
  if (listen(listener, 2 * MAX_PENDING) < 0) {
    fail("listen");
  }
  return listener;
}

static _Noreturn void run_source(int port) {
  int listener = open_listener(port);
  signal(SIGCHLD, SIG_IGN);
  for (;;) {
    int client = accept(listener, NULL, NULL);
    if (client >= 0 && fork() == 0) {
      set_option(client, IPPROTO_TCP, TCP_NODELAY, 1);
      while (send(client, "", 1, MSG_NOSIGNAL) == 1) {
        usleep((useconds_t)(STREAM_INTERVAL_S * 1e6));
      }
      _exit(EXIT_SUCCESS);
    }
    close(client);
  }
}

/* traffic serve */

static void watch_socket(int epoll_fd, int fd) {
  struct epoll_event event = {.events = EPOLLIN, .data.fd = fd};
  epoll_ctl(epoll_fd, EPOLL_CTL_ADD, fd, &event);
}

/* Sends back what has arrived. Closes the connection at its end or on an error. */
static void echo_data(int fd) {
  char buffer[4096];
  ssize_t size = recv(fd, buffer, sizeof buffer, 0);
  if (size <= 0 || send(fd, buffer, (size_t)size, MSG_NOSIGNAL | MSG_DONTWAIT) != size) {
    close(fd);
  }
}

static _Noreturn void run_server(int port) {
  int listener = open_listener(port);
  int epoll_fd = epoll_create1(0);
  if (epoll_fd < 0) {
    fail("epoll_create1");
  }
  watch_socket(epoll_fd, listener);

  for (;;) {
    struct epoll_event event;
    if (epoll_wait(epoll_fd, &event, 1, -1) != 1) {
      continue;
    }
    if (event.data.fd != listener) {
      echo_data(event.data.fd);
      continue;
    }

    int client = accept(listener, NULL, NULL);
    if (client >= 0) {
      set_option(client, IPPROTO_TCP, TCP_NODELAY, 1);
      watch_socket(epoll_fd, client);
    }
  }
}

/* traffic arp */

/* Reads a property of eth0. See netdevice(7). */
static struct ifreq query_device(unsigned long request, const char *what) {
  int fd = open_socket(AF_INET, SOCK_DGRAM, 0);
  struct ifreq device = {.ifr_name = "eth0"};
  if (ioctl(fd, request, &device) < 0) {
    fail(what);
  }
  close(fd);
  return device;
}

static struct ether_arp build_arp_request(struct in_addr target) {
  struct ifreq mac = query_device(SIOCGIFHWADDR, "hardware address of eth0");
  struct ifreq ip = query_device(SIOCGIFADDR, "address of eth0");

  struct ether_arp request = {
      .arp_hrd = htons(ARPHRD_ETHER),
      .arp_pro = htons(ETH_P_IP),
      .arp_hln = ETH_ALEN,
      .arp_pln = sizeof target,
      .arp_op = htons(ARPOP_REQUEST),
  };
  memcpy(request.arp_sha, mac.ifr_hwaddr.sa_data, ETH_ALEN);
  memcpy(request.arp_spa, &((struct sockaddr_in *)&ip.ifr_addr)->sin_addr, sizeof target);
  memcpy(request.arp_tpa, &target, sizeof target);
  return request;
}

struct arp_state {
  int replies;
  /* When the last reply arrived, or else when the run began. */
  double answered_at;
  double longest_silence;
};

static void end_silence(struct arp_state *state) {
  double now = monotonic_time();
  if (now - state->answered_at > state->longest_silence) {
    state->longest_silence = now - state->answered_at;
  }
  state->answered_at = now;
}

/* Counts the replies from `target` until the monotonic clock reaches `deadline`. */
static void read_arp_replies(struct arp_state *state, int fd, struct in_addr target,
                             double deadline) {
  while (!stopping && monotonic_time() < deadline) {
    wait_until_readable(fd, deadline);

    struct ether_arp reply;
    while (recv(fd, &reply, sizeof reply, MSG_DONTWAIT) == (ssize_t)sizeof reply) {
      bool is_from_target = memcmp(reply.arp_spa, &target, sizeof target) == 0;
      if (ntohs(reply.arp_op) == ARPOP_REPLY && is_from_target) {
        state->replies++;
        end_silence(state);
      }
    }
  }
}

/* If two gateways are active, there are more replies than requests. */
static void run_arp(const char *address, int count) {
  struct in_addr target = parse_address(address, 0).sin_addr;
  int fd = open_socket(AF_PACKET, SOCK_DGRAM, htons(ETH_P_ARP));
  struct ether_arp request = build_arp_request(target);
  struct sockaddr_ll broadcast = {
      .sll_family = AF_PACKET,
      .sll_protocol = htons(ETH_P_ARP),
      .sll_ifindex = query_device(SIOCGIFINDEX, "eth0").ifr_ifindex,
      .sll_halen = ETH_ALEN,
      .sll_addr = {0xff, 0xff, 0xff, 0xff, 0xff, 0xff},
  };

  int requests = 0;
  struct arp_state state = {.answered_at = monotonic_time()};
  while (!stopping && requests < count) {
    struct sockaddr *peer = (struct sockaddr *)&broadcast;
    if (sendto(fd, &request, sizeof request, 0, peer, sizeof broadcast) < 0) {
      fail("sendto");
    }
    requests++;

    double period = requests < count ? ARP_INTERVAL_S : ARP_REPLY_TIMEOUT_S;
    read_arp_replies(&state, fd, target, monotonic_time() + period);
  }
  if (stopping) {
    end_silence(&state);
  }
  printf("{\"requests\": %d, \"replies\": %d, \"longest_silence_s\": %.1f}\n", requests,
         state.replies, state.longest_silence);
}

static _Noreturn void exit_with_usage(void) {
  fputs("usage: traffic echo ADDRESS INTERVAL_US\n"
        "       traffic stream|connect|download ADDRESS PORT\n"
        "       traffic serve|source PORT\n"
        "       traffic arp ADDRESS COUNT\n",
        stderr);
  exit(EXIT_USAGE);
}

int main(int argc, char **argv) {
  /* The measured event keeps the CPUs busy. Real-time scheduling is best effort. */
  struct sched_param priority = {.sched_priority = 10};
  sched_setscheduler(0, SCHED_RR, &priority);

  if (argc == 3 && strcmp(argv[1], "serve") == 0) {
    run_server(atoi(argv[2]));
  }
  if (argc == 3 && strcmp(argv[1], "source") == 0) {
    run_source(atoi(argv[2]));
  }
  if (argc != 4 || atoi(argv[3]) <= 0) {
    exit_with_usage();
  }
  const char *mode = argv[1];
  const char *address = argv[2];
  int number = atoi(argv[3]);

  signal(SIGTERM, request_stop);
  signal(SIGINT, request_stop);
  if (strcmp(mode, "echo") == 0) {
    run_echo(address, number / 1e6);
  } else if (strcmp(mode, "stream") == 0) {
    run_stream(address, number);
  } else if (strcmp(mode, "connect") == 0) {
    run_connect(address, number);
  } else if (strcmp(mode, "download") == 0) {
    run_download(address, number);
  } else if (strcmp(mode, "arp") == 0) {
    run_arp(address, number);
  } else {
    exit_with_usage();
  }
  return EXIT_SUCCESS;
}
