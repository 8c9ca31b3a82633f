# What scripts do in /dev/shm. Their names there begin alike, and differ from those of others who run this.
x=$(mktemp -u XXXXXXXXXX); s=/dev/shm/$x; top=$PWD
say() { "$@" 2>&1 | sed "s/$x//g"; }
names() { ls -F /dev/shm 2> /dev/null | grep "^$x" | sed "s/$x//" | xargs; }
thrice() { for _ in 1 2 3; do say "$@"; done; }

for i in 1 2 3; do cp /bin/true $s.f$i; mkdir $s.d$i; /bin/echo $i > $s.d$i/number; ln -s $x.f$i $s.l$i; done
for _ in 1 2 3; do names; done
thrice mkdir $s.d1
thrice cat $s.d1/number $s.d2/./number $s.d3/number
thrice ls $s.d1 $s.d2/ $s.d3
thrice readlink $s.l1 $s.l2 $s.l3
thrice stat -c %F $s.d1 $s.f1 $s.l1
for i in 1 2 3; do chmod 6${i}0 $s.f$i; chown $i:7 $s.f$i; touch -d @$i$i $s.f$i; truncate -s $i $s.f$i; touch -d @$i $s.f$i; done
thrice stat -c '%a %u:%g %Y %s' $s.f1 $s.f2 $s.f3
ls -ln /dev/shm 2>&1 | grep "$x" | cut -c1-10 | xargs
find /dev/shm -name "$x*" 2> /dev/null | sort | sed "s/$x//" | xargs

# Names change, and take the place of others.
for i in 1 2 3; do mv $s.f$i $s.g$i; done; names
mv $s.g1 $s.g2; python3 -c "import os; os.replace('$s.g2', '$s.g3')"; names; thrice stat -c %s $s.g3
mv $s.g3 $s.d1; mv $s.d1/$x.g3 $s.d2/g; mv $s.d2/g $s.d3/; ln $s.d3/g $s.h; thrice stat -c %h $s.h
for i in 1 2 3; do cp -p $s.d3/g $s.d$i/same; stat -c '%a %u:%g %Y' $s.d$i/same /dev/null | cut -c1-7; done; rm $s.d?/same
mv $s.d3 $s.e; mv $s.h kept; mv kept $s.d1/; names
# The shell has made these a moment ago, and is still there.
for i in 1 2 3; do echo x > $s.t$i; thrice sed -i s/x/xx/ $s.t$i; cat $s.t$i; done
for i in 1 2 3; do : > $s.u$i; rm $s.u$i; say ln $s.t$i $s.u$i; cat $s.u$i; done; rm $s.[tu]?

# Who works there.
cd /dev/shm; for i in 1 2 3; do touch $x.r$i; done; thrice ls $x.r1 ./$x.r2 $x.r3 $x.d2; rm $x.r?
for folder in $s.d1 $s.d2 $s.e; do cd $folder; thrice cat number; mkdir -p a/b; seq 3 > a/b/c; done; cd "$top"
printf '#!/bin/sh\necho a script\n' > $s.d2/script; cp /bin/echo $s.d2/; chmod +x $s.d2/script
thrice $s.d2/script; thrice $s.d2/echo a program
cp -r $s.d2 $s.copy; say diff -r $s.d2 $s.copy; tar cf - -C $s.e . | tar tf - | sort | xargs
mkfifo $s.pipe; cat $s.pipe & /bin/echo through > $s.pipe; wait

# More than one answer lists.
for i in 1 2 3; do python3 -c "[open('$s.many-with-a-long-name-$i-%d' % n, 'w') for n in range(200)]"; done
for _ in 1 2 3; do ls /dev/shm | grep -c "^$x.many"; done
thrice rmdir $s.d1
rm -r $s.*; names; thrice ls $s.d1
