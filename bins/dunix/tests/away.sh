# For an interactive shell on n1 that is to start programs on n2.
export TERM=xterm
stty rows 30 cols 100
mkdir /tmp/dunix-test.away && cd /tmp/dunix-test.away

cat > away <<'END'
#!/bin/sh
grep -q '^Node:.n2' /proc/$$/status || DUNIX_PLACE=spread exec "$0" "$@"
DUNIX_PLACE=local exec "$@"
END
chmod +x away

ssh-keygen -q -t ed25519 -N '' -f host
ssh-keygen -q -t ed25519 -N '' -f user
mkdir -p /run/sshd
# The host's cannot be read, and an account without a line counts as locked.
echo 'root:*:19000:0:99999:7:::' > shadow && mv -f shadow /etc/shadow
grep -q ^sshd: /etc/passwd || echo 'sshd:x:999:65534::/run/sshd:/usr/sbin/nologin' >> /etc/passwd
/usr/sbin/sshd -f /dev/null -h "$PWD/host" -o ListenAddress=127.0.0.1:2222 -o StrictModes=no -o AuthorizedKeysFile="$PWD/user.pub" -E "$PWD/log"
until (: < /dev/tcp/127.0.0.1/2222) 2> /dev/null; do sleep 0.1; done
SSH='ssh -F /dev/null -i user -p 2222 -o StrictHostKeyChecking=no -o UserKnownHostsFile=known -t root@127.0.0.1'
EXPECT='spawn sh -c {printf name:; read name; echo got $name; exit 4}; expect name: {send [expr 6 * 7]\r}; expect eof; exit [lindex [wait] 3]'
PTY='import pty; exit(pty.spawn(["sh", "-c", "tty; read line; echo got $line; exit 3"]) >> 8)'
echo "set up $((6 * 7))"
