"""What themes share. In their tables a step is as likely as it is frequent, and these words are filled in:

    {fd}, {other}    descriptors that the process has     {bit}       0 or 1
    {plain}          one that may be sent                 {access}    0, 1 or 2
    {free}           a number for a new one               {data}      bytes that tell the turn
"""

BYTES = ["os.write({fd}, {data})", "os.read({fd}, 2)", "os.read({fd}, 99)", "os.write({fd}, {data})"] * 2
# In the place of a descriptor, if none fits.
CLOSED = 99


class Theme:
    # What makes descriptors. A walk has a few of these, so that they meet.
    MAKERS, MAKERS_MAX = [None], 3

    def __init__(self, walk, dice):
        self.walk, self.dice, self.makers = walk, dice, dice.choices(self.MAKERS, k=self.MAKERS_MAX)

    def steps(self, number, at):
        """Pairs of a process and a step for turn `at`, which has fallen to process `number`. Most themes have him take all, from `turn`."""
        return [(number, step) for step in self.turn(number, at)]


def looks(has, fd):
    """Looks at what a use of a descriptor depends on: for an epoll set that is everything, sets last."""
    looked_at = sorted(has, key=lambda one: has[one] == "eventpoll") if has[fd] == "eventpoll" else [fd]
    return [f"look_at({one})" for one in looked_at]
