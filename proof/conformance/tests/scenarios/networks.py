# Datagrams for many (ip(7)) between programs of three nodes, and echoes. Natively this runs in a network of its own that is set up as a node's.
import os, struct, subprocess, sys
from socket import *
from nodes import IS_FABRIC, USER, become, node, outcome

FABRIC, LOOPBACK, ANY, GROUP, OTHER = '198.18.0.100', '127.0.0.1', '0.0.0.0', '239.1.2.3', '224.0.0.251'
IP_PKTINFO, IP_BLOCK_SOURCE, IP_ADD_SOURCE_MEMBERSHIP, IP_MULTICAST_ALL = 8, 38, 39, 49
NETWORK = f'''ip link set lo up multicast on && ip address add {FABRIC} dev lo scope host &&
    ip route add 224.0.0.0/4 dev lo src {FABRIC} && ip route add 255.255.255.255 dev lo src {FABRIC} &&
    echo 0 {USER} > /proc/sys/net/ipv4/ping_group_range && APART=1 exec "$@"'''

def at(to):
    """The sockets that are made next are that node's."""
    if IS_FABRIC and node(os.getpid()) != to:
        subprocess.run([os.environ['DUNIX'], 'move', str(os.getpid()), to], stdout=subprocess.DEVNULL, check=True)

def udp(to, *options, family=AF_INET):
    """A socket of a node. It stays there."""
    at(to)
    made = socket(family, SOCK_DGRAM)
    made.settimeout(20)
    for option in (SOL_SOCKET, SO_REUSEADDR, 1), (SOL_SOCKET, SO_BROADCAST, 1), *options: made.setsockopt(*option)
    return made

def joining(*addresses, how=IP_ADD_MEMBERSHIP):
    return IPPROTO_IP, how, b''.join(map(inet_aton, addresses))

def bound(made, host, port=0):
    made.bind((host, port))
    return made

def port_of(made): return made.getsockname()[1]

def heard(sender, port, *receivers):
    """What each has got before a last datagram, which takes the same way."""
    def all_of(receiver):
        data, (host, *_) = receiver.recvfrom(99)
        return [] if data == b'last' else [(data, host), *all_of(receiver)]
    sender.sendto(b'last', ('255.255.255.255', port))
    return [all_of(receiver) for receiver in receivers]

def members():
    """Each gets a datagram once, whether it has joined before or after bind(2), by whatever address, from whichever node; and can answer."""
    first = bound(udp('n1', joining(GROUP, ANY)), ANY)
    port = port_of(first)
    early = bound(udp('n2', joining(GROUP, ANY), (IPPROTO_IP, IP_MULTICAST_ALL, 0)), GROUP, port)
    late = bound(udp('n3', (IPPROTO_IP, IP_MULTICAST_ALL, 0), family=AF_INET6), '::', port)
    late.setsockopt(*joining(OTHER, ANY))
    for to in 'n2', 'n3', 'n1':
        sender = udp(to)
        sender.sendto(b'one', (GROUP, port)), sender.sendmsg([b'two'], [], 0, (OTHER, port)), sender.sendto(b'none', ('239.9.9.9', port))
        first.sendto(b'answer', first.recvfrom(9, MSG_PEEK)[1])
        print(sender.recv(9), heard(sender, port, first, late), early.recv(9))

def leavers():
    """Who has left a group gets nothing, also at the node that has sent to it while the port was another's."""
    # Its own: a node stays a member of those that other cases have sent to at their ports, and who has left would get them still.
    group = '239.4.5.6'
    receiver = bound(udp('n1', joining(group, ANY)), ANY)
    port, sender = port_of(receiver), udp('n2')
    sender.connect((group, port)), sender.send(b'member')
    print(heard(sender, port, receiver))
    for to in 'n3', 'n2':
        receiver.close()
        receiver = bound(udp(to, joining(group, ANY)), ANY, port)
        sender.send(b'member')
        print(heard(sender, port, receiver))
        receiver.setsockopt(*joining(group, ANY, how=IP_DROP_MEMBERSHIP)), sender.send(b'nobody')
        print(heard(sender, port, receiver))

def sources():
    """Filters of sources hold for a socket that has gone to its port's node."""
    port = port_of(first := bound(udp('n1'), ANY))
    wishes = [[joining(GROUP, ANY, LOOPBACK, how=IP_ADD_SOURCE_MEMBERSHIP)], [joining(GROUP, ANY), joining(GROUP, ANY, LOOPBACK, how=IP_BLOCK_SOURCE)]]
    receivers = [bound(udp('n2', *options), ANY, port) for options in wishes]
    for source in LOOPBACK, FABRIC:
        sender = udp('n3', (IPPROTO_IP, IP_MULTICAST_IF, inet_aton(source)))
        sender.sendto(b'from', (GROUP, port))
        print(heard(sender, port, *receivers))

def details():
    """A receiver learns where a datagram was sent to, and its hop limit, though that is 0."""
    receiver = bound(udp('n1', joining(OTHER, LOOPBACK), (IPPROTO_IP, IP_PKTINFO, 1), (IPPROTO_IP, 12, 1)), ANY)
    sender = udp('n2', (IPPROTO_IP, IP_MULTICAST_IF, struct.pack('8xi', if_nametoindex('lo'))))
    for host, hops in (OTHER, 0), (OTHER, 255), ('255.255.255.255', 1), ('127.255.255.255', 1):
        sender.setsockopt(IPPROTO_IP, IP_MULTICAST_TTL, hops), sender.sendto(b'x', (host, port_of(receiver)))
        (_, _, info), (_, _, limit) = receiver.recvmsg(9, 99)[1]
        print(inet_ntoa(info[8:]), limit[0])

def groups():
    """More of them than one socket can be a member of; and a port that is taken by a group's address is so at all nodes."""
    addresses, port = [f'239.0.1.{last}' for last in range(40)], port_of(bound(udp('n1'), ANY))
    receivers = [bound(udp('n3', joining(it, ANY)), it, port) for it in addresses]
    sender = udp('n2')
    for it in addresses: sender.sendto(it.encode(), (it, port))
    print([it.recv(99) for it in receivers], outcome(socket(AF_INET, SOCK_DGRAM).bind, (ANY, port)))

def echoes():
    """icmp(7): what ping(8) does for a plain user."""
    become()
    for family, protocol, request, host in (AF_INET, IPPROTO_ICMP, 8, FABRIC), (AF_INET6, IPPROTO_ICMPV6, 128, '::1'):
        asker = socket(family, SOCK_DGRAM, protocol)
        asker.settimeout(20), asker.sendto(struct.pack('B7x4s', request, b'ping'), (host, 0))
        print(struct.unpack('B7x4s', asker.recv(99)))

if not IS_FABRIC and 'APART' not in os.environ: os.execvp('unshare', ['unshare', '--net', 'sh', '-c', NETWORK, 'sh', sys.executable, *sys.argv])
globals()[sys.argv[1]]()
