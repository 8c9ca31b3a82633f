
# Work that lasts for many moves; after daily.sh, as cases.sh runs it. $CODE is a C code base.

# Builds a copy of it here, and prints the checksums of what that has made.
build() {
    cp -r "$CODE"/. . && make -s -j8 CFLAGS='-w -Ilib -Ilib/common -Ilib/legacy -DZSTD_DISABLE_ASM' program &&
    sha256sum program main.o lib/*/*.o
}

make_reference() {
    mkdir "$CODE.built" && cd "$CODE.built" && build > "$CODE.sums" && chmod a+r "$CODE.sums"
}

case_build() {
    build > sums && diff sums "$CODE.sums" && ./program < Makefile
}

case_repository() {
    local turn
    export GIT_{AUTHOR,COMMITTER}_{NAME=n,EMAIL=e@x}
    git init -q first && cp -r "$CODE"/. first && cd first && git add . && git commit -qm begin || return
    for turn in 1 2 3 4 5; do
        sed -i "$turn~7s|$| /* $turn */|" lib/*/*.c && git commit -qam "turn $turn" || return
    done
    cd .. && git clone -q "file://$PWD/first" second && git -C second repack -adfq --threads=2 &&
    git -C second fsck --full --strict --no-progress && diff -r -x .git first second &&
    same "$(git -C second rev-list --all --objects | sort | cksum)" "$(git -C first rev-list --all --objects | sort | cksum)"
}

case_session() {
    seq 500 > text
    cat > session.exp << 'END'
set timeout 60
log_user 0
proc see {text} { expect -ex $text {} timeout { puts "not seen: $text"; exit 1 } eof { puts "ended before: $text"; exit 1 } }
# What it types does not show as the answer.
proc ask {expression answer} { send ":echo 'is' . '=' . ($expression) . '.'\r"; see "is=$answer." }
spawn env TERM=vt100 PS1=ready: bash --norc
see ready:
send "vim -Nnu NONE -i NONE text\r"
see 500L
for {set turn 1} {$turn <= 20} {incr turn} { send "Goline $turn\033"; ask "line('$')" [expr 500 + $turn] }
send ":1,500!sort -rn\r"
ask "getline(1)" 500
send ":autocmd VimResized * set statusline=%{&lines}x%{&columns} laststatus=2\r"
ask 1 1
# vim overlooks a SIGWINCH that comes just before its select(2), or while it redraws for another, also on a plain Linux: one change, then a key.
stty columns 101 < $spawn_out(slave,name)
send 0
see 24x101
send "\032"
see Stopped
send "fg\r"
see 499
send ":try | echo 'sp'.'ins' | while 1 | endwhile | catch /Interrupt/ | echo 'cau'.'ght' | endtry\r"
see spins
send "\003"
see caught
send "\r:1,250d\r:wq\r"
see ready:
send "exit 7\r"
expect eof
exit [expr [lindex [wait] 3] != 7]
END
    expect session.exp && diff text <(seq 250 -1 1; seq -f 'line %g' 20)
}

# Four programs move money between accounts, each in transactions of its own.
case_accounts() {
    local writer writers=()
    sqlite3 bank 'pragma journal_mode=wal; create table account(id integer primary key, balance); create table history(amount);
        insert into account select value, 1000 from generate_series(1, 100)' > /dev/null || return
    for writer in 1 2 3 4; do
        seq 200 | awk -v writer=$writer '{ printf "begin immediate; update account set balance = balance - %d where id = %d; \
            update account set balance = balance + %d where id = %d; insert into history values(%d); commit;\n", \
            $1, $1 * writer % 100 + 1, $1, $1 * 7 % 100 + 1, $1 }' | sqlite3 -bail -cmd '.timeout 300000' bank &
        writers+=($!)
    done
    for writer in "${writers[@]}"; do wait "$writer" || return; done
    same "$(sqlite3 bank 'select sum(balance) from account; select count(*), sum(amount) from history; pragma integrity_check')" $'100000\n800|80400\nok'
}

# TPC-B's conditions of consistency: accounts, tellers, branches and the history have the same sum.
case_bank() {
    local sums='select sum(abalance) from pgbench_accounts union select sum(tbalance) from pgbench_tellers
        union select sum(bbalance) from pgbench_branches union select sum(delta) from pgbench_history'
    chmod 711 ../.. .. . && mkdir db && chown postgres db && cd db || return
    setpriv --reuid postgres --regid postgres --clear-groups env PATH="$(echo /usr/lib/postgresql/*/bin):$PATH" \
        PGHOST=127.0.0.1 PGPORT="$(free_port)" SUMS="$sums" bash -c '
        initdb -D data -A trust --data-checksums --no-sync > log 2>&1 && pg_ctl -D data -l server -w -o "-k $PWD -h $PGHOST" start >> log &&
        pgbench -i -q >> log 2>&1 && pgbench -c 4 -j 2 -t 100 >> log 2>&1 &&
        psql -Atc "select count(*) from ($SUMS) as sums" -c "select count(*) from pgbench_history" && pg_amcheck --install-missing --heapallindexed -r "pgbench*"
        status=$?; pg_ctl -D data -m fast stop >> log && pg_checksums -D data >> log && [ $status = 0 ] || tail -n 3 log server' > out
    same "$(cat out)" $'1\n400'
}

# Every request of twenty clients counts once, also in the copy on disk.
case_counters() {
    local port status
    port=$(free_port)
    redis-server --port "$port" --bind 127.0.0.1 --dir "$PWD" --logfile "$PWD/log" --appendonly yes &
    until_it redis-cli -p "$port" ping && redis-benchmark -p "$port" -c 20 -n 10000 -q -t set,get,incr,lpush > bench &&
    redis-benchmark -p "$port" -c 1 -P 16 -n 16000 -q -t incr > bench &&
    same "$(redis-cli -p "$port" get counter:__rand_int__) $(redis-cli -p "$port" llen mylist)" '26000 10000'
    status=$?
    redis-cli -p "$port" shutdown && wait $! && redis-check-aof appendonlydir/*.manifest > checked && return $status
}
