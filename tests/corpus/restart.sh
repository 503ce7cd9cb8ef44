# Runs its arguments as a guest, takes a checkpoint after $HALF seconds, kills the job and restarts it. Prints what
# the job has printed in all. $PROGRAMS: the directory of mosexec.
set -m
: > ../out
"$PROGRAMS"/mosexec --embedded 2 --on 2 -- "$@" >> ../out &
job=$!
set +m
sleep "$HALF"
proxy=$(sed -n 's/^TracerPid:.//p' /proc/$job/status)
"$PROGRAMS"/migrate $job checkpoint ../saved
saved=$?
# The whole group at once: otherwise a shell would continue with its next command. Daemons have left it.
kill -KILL -- -$job
while [ "${proxy:-0}" != 0 ] && [ -e /proc/$proxy/fd/0 ]; do
    kill -KILL $(grep -ls "^TracerPid:.$proxy\$" /proc/[0-9]*/status | cut -d / -f 3) 2> /dev/null
    sleep 0.02
done
wait $job 2> /dev/null
[ $saved = 0 ] || exit $saved
"$PROGRAMS"/mosexec --restart ../saved >> ../out
status=$?
cat ../out
exit $status
