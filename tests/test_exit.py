"""Programs that exit without `stop()`, as seen in their output and by a peer."""

import multiprocessing
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from select import select
from textwrap import dedent

import pytest

import gossipgroups as gg
from tests.support.process import CAPTURED, spawned
from tests.support.waiting import LIMIT, address_of, wait_until

PRELUDE = """
import atexit, os, sys, threading, time

def say(*words):
    os.write(1, " ".join(map(str, words)).encode() + b"\\n")

def member(name="a", options=""):
    import gossipgroups
    coordinator = gossipgroups.get_coordinator(os.environ["URL"] + options, name)
    coordinator.start()
    coordinator.join_group("g", create=True).get()
    return coordinator

running = threading.Semaphore(0)

def wait_for(stop):
    running.release()
    stop.wait()

def plain_job(stop):
    wait_for(stop)
    say("cleaned up")

def thread_pool_job(stop):
    from concurrent.futures import ThreadPoolExecutor
    with ThreadPoolExecutor(1) as pool:
        pool.submit(wait_for, stop).result()
    say("cleaned up")

def process_pool_job(stop):
    from concurrent.futures import ProcessPoolExecutor
    from multiprocessing import get_context
    context = get_context("spawn")
    reader, writer = context.Pipe()
    with ProcessPoolExecutor(1, context) as pool:
        pool.submit(abs, 1).result()
        pool.submit(reader.recv)
        wait_for(stop)
        writer.send(None)
    say("cleaned up")

def hung_job(stop):
    wait_for(stop)
    say("cleaning up")
    threading.Event().wait()

def start(job, coordinator=None, key=""):
    import gossipgroups
    call = gossipgroups.start_in_one(coordinator or member(), "g", job, key=key)
    running.acquire()
    return call

def start_server(coordinator):
    def serve():
        time.sleep(0.5)  # time for the exit to make its mistake
        say("served as", *coordinator.get_members("g").get() - {"peer"})
    threading.Thread(target=serve).start()
"""

needs_fork = pytest.mark.skipif(not hasattr(os, "fork"), reason="requires os.fork")
pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="uses signals and process groups")


class Peer(ExitStack):
    """A member that starts programs, and records why they left its group."""

    def __init__(self, coordinator, directory):
        super().__init__()
        self.coordinator, self.directory, self.reasons = coordinator, directory, {}
        coordinator.join_group("g", create=True).get(LIMIT)
        coordinator.watch_leave_group("g", lambda event: self.reasons.update({event.member_id: event.reason}))

    def start(self, program, url=None):
        script = self.directory / "program.py"
        script.write_text(PRELUDE + dedent(program))
        url = url or f"gossip://{address_of(self.coordinator)}/exit?preset=local&leave_timeout={LIMIT:g}"
        command = [sys.executable, "-W", "ignore:This process:DeprecationWarning", script]
        environment = {**os.environ, "URL": url, "PYTHONPATH": os.pathsep.join(sys.path)}
        options = {"env": environment, "stdin": subprocess.PIPE, "start_new_session": True}
        return self.enter_context(spawned(*command, **options, **CAPTURED))

    def run(self, program, *, warning="", url=None):
        """Return the output lines of a program, whose error output must be `warning` alone."""
        process = self.start(program, url)
        output, errors = process.communicate(timeout=LIMIT)
        assert process.returncode == 0, errors
        assert warning in errors
        assert [line for line in errors.splitlines() if not (warning and warning in line)] == []
        return output.splitlines()

    def reason(self, name="a"):
        wait_until(lambda: name in self.reasons, f"{name} is still a member")
        return self.reasons[name]


@pytest.fixture
def peer(tmp_path):
    coordinator = gg.get_coordinator("gossip:///exit?preset=local", "peer", seeds=())
    with coordinator, Peer(coordinator, tmp_path) as peer:
        yield peer


def test_coordinator_without_jobs_leaves(peer):
    assert peer.run("member()") == []
    assert peer.reason() == "left"


@pytest.mark.long
def test_hung_callback_does_not_hang_the_exit(peer):
    program = """
        def hang(event):
            running.release()
            threading.Event().wait()

        member(options="&leave_timeout=1").watch_group("g", hang)
        running.acquire()
    """
    process = peer.start(program)
    process.communicate(timeout=LIMIT)
    assert (process.returncode, peer.reason()) == (0, "left")


@pytest.mark.long
def test_exit_code_and_traceback_are_kept(peer):
    process = peer.start("start(plain_job); 1 / 0")
    output, errors = process.communicate(timeout=LIMIT)
    assert (process.returncode, output) == (1, "cleaned up\n")
    assert errors.endswith("ZeroDivisionError: division by zero\n")
    assert peer.reason() == "left"


@pytest.mark.long
def test_exit_is_silent_when_no_thread_can_remove_the_directory_entry(peer):
    program = """
        member()
        trio_threads = sys.modules["trio._core._thread_cache"].THREAD_CACHE
        atexit.register(trio_threads._idle_workers.clear)  # as after ten idle seconds

        def refuse(thread):
            raise RuntimeError("can't start new thread")

        atexit.register(setattr, threading.Thread, "start", refuse)  # as at the limit of threads
    """
    assert peer.run(program, url="gossip:///exit-alone") == []


@pytest.mark.parametrize("job", ["plain_job", "thread_pool_job", "process_pool_job"])
@pytest.mark.parametrize("has_server", [False, True])
@pytest.mark.long
def test_job_is_drained_after_the_last_non_daemon_thread(peer, job, has_server):
    output = peer.run(f"""
        if __name__ == "__main__":
            coordinator = member()
            start({job}, coordinator)
            if {has_server}:
                start_server(coordinator)
    """)
    assert output == ["served as a"] * has_server + ["cleaned up"]
    assert peer.reason() == "left"


@pytest.mark.long
def test_non_daemon_thread_may_wait_for_the_main_thread(peer):
    output = peer.run("""
        start(plain_job)
        threading.Thread(target=lambda: (threading.main_thread().join(), say("joined"))).start()
    """)
    assert output == ["joined", "cleaned up"]


@pytest.mark.long
def test_job_and_its_cleanup_may_use_a_pool_of_the_main_thread(peer):
    output = peer.run("""
        from concurrent.futures import ThreadPoolExecutor
        pool = ThreadPoolExecutor(1)
        pool.submit(abs, 1).result()  # its worker is now a non-daemon thread

        def job(stop):
            pool.submit(wait_for, stop).result()
            pool.submit(say, "cleaned up").result()

        start(job)
    """)
    assert output == ["cleaned up"]


@pytest.mark.long
def test_warning_if_an_executor_keeps_the_process_running_without_its_jobs(peer):
    process = peer.start("""
        from concurrent.futures import ThreadPoolExecutor
        start(plain_job)
        sys.modules["gossipgroups.api.exit"].EXECUTOR_PATIENCE = 0.1
        ThreadPoolExecutor(thread_name_prefix="server").submit(sys.stdin.read)
    """)
    wait_until(lambda: select([process.stderr], [], [], 0)[0], "nothing is logged")
    assert "but executor thread 'server_0' keeps the process running" in process.stderr.readline()
    assert process.communicate(timeout=LIMIT) == ("cleaned up\n", "")


@pytest.mark.long
def test_coordinators_drain_concurrently(peer):
    output = peer.run("""
        together = threading.Barrier(2)

        def job(stop):
            wait_for(stop)
            together.wait()
            say("cleaned up")

        for name in "ab":
            start(job, member(name), key=name)
    """)
    assert output == ["cleaned up"] * 2
    assert (peer.reason("a"), peer.reason("b")) == ("left", "left")


@pytest.mark.long
def test_named_keys_are_drained(peer):
    output = peer.run("""
        import gossipgroups
        keys = gossipgroups.KeySet(range(3), count=2)
        gossipgroups.start_keys(member(), "g", keys, lambda key, stop: plain_job(stop))
        for _ in keys:
            running.acquire()
    """)
    assert (output, peer.reason()) == (["cleaned up"] * 3, "left")


@pytest.mark.long
def test_hung_job_delays_the_exit_only_by_the_drain_timeout(peer):
    program = "start(hung_job, member(options='&drain_timeout=0.2'))"
    peer.run(program, warning="is stopping before 1 job(s) have ended")
    assert peer.reason() == "left"


@pytest.mark.long
def test_member_leaves_although_python_waits_for_a_hung_pool(peer):
    process = peer.start("""
        from concurrent.futures import ThreadPoolExecutor
        coordinator = member(options="&drain_timeout=0.2")
        start(lambda stop: ThreadPoolExecutor().submit(hung_job, stop).result(), coordinator, "job")
    """)
    assert peer.reason() == "left"
    assert not offer_successor(peer).done()
    assert process.poll() is None


def offer_successor(peer):
    """Offer the programs' job, and return the call once a job that nobody claims has had time to run."""
    call = gg.start_in_one(peer.coordinator, "g", lambda stop: None, key="job")
    gg.start_in_one(peer.coordinator, "g", lambda stop: None, key="witness").get(LIMIT)
    return call


def status_of(peer, name="a"):
    return next(node.status.name for node in peer.coordinator.nodes() if node.name == name)


@pytest.mark.long
@pytest.mark.parametrize(
    "end",
    [
        "pass",
        "os._exit(0)",
        "os.kill(os.getpid(), 9)",
        pytest.param("os.fork() or time.sleep(3600)", marks=needs_fork),
    ],
)
def test_run_that_outlasts_the_stop_is_released_by_the_exit(peer, end):
    process = peer.start(f"""
        coordinator = member(options="&drain_timeout=0.05")
        start(hung_job, coordinator, key="job")
        coordinator.stop()
        say("stopped")
        input()
        {end}
    """)
    assert {process.stdout.readline(), process.stdout.readline()} == {"cleaning up\n", "stopped\n"}
    assert peer.reason() == "left"
    successor = offer_successor(peer)
    assert not successor.done()
    print(file=process.stdin, flush=True)
    successor.get(LIMIT)
    process.wait(LIMIT)


@pytest.mark.long
def test_exit_does_not_release_a_run_that_still_executes(peer):
    process = peer.start("""
        class AfterTheLastHook:
            def __call__(self):
                pass

            def __del__(self):
                say("finished")
                input()

        start(hung_job, member(options="&drain_timeout=0.05"), key="job")
        atexit.register(lambda: atexit.register(AfterTheLastHook()))
    """)
    assert [process.stdout.readline(), process.stdout.readline()] == ["cleaning up\n", "finished\n"]
    assert peer.reason() == "left"
    successor = offer_successor(peer)
    assert not successor.done()
    print(file=process.stdin, flush=True)
    successor.get(LIMIT)


@pytest.mark.long
def test_exit_just_after_a_late_run_is_no_crash(peer):
    program = """
        coordinator, finish = member(options="&drain_timeout=0.05"), threading.Event()
        call = start(lambda stop: (running.release(), finish.wait()), coordinator)
        coordinator.stop()
        finish.set()
        while not call.done():
            pass
    """
    peer.run(program, warning="is stopping before 1 job(s) have ended")
    assert (peer.reason(), status_of(peer)) == ("left", "LEFT")


@pytest.mark.long
def test_ctrl_c_ends_the_drain_but_not_the_other_exit_handlers(peer):
    process = peer.start("""
        import signal
        signal.signal(signal.SIGWINCH, lambda *_: None)
        atexit.register(say, "handler ran")
        start(hung_job, member(options="&drain_timeout=1h"))
    """)
    assert process.stdout.readline() == "cleaning up\n"
    process.send_signal(signal.SIGINT)
    # If it arrives just before the thread blocks on a lock, CPython handles it only after another signal.
    if not select([process.stdout, process.stderr], [], [], 3)[0]:
        process.send_signal(signal.SIGWINCH)
    assert process.communicate(timeout=LIMIT) == (
        "handler ran\n",
        "exiting without waiting for jobs or peers, because of KeyboardInterrupt\n",
    )


@pytest.mark.long
@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize("last_call", ["coordinator.stop()", "pass"])
def test_atexit_handler_can_still_use_the_coordinator(peer, is_first, last_call):
    output = peer.run(f"""
        from concurrent.futures import CancelledError

        def end():
            call.cancel()
            try:
                call.get()
            except CancelledError:
                say(coordinator.is_started, coordinator.update_capabilities("g", 1).get())
            {last_call}

        if {is_first}:
            atexit.register(end)
        coordinator = member()
        call = start(plain_job, coordinator)
        if not {is_first}:
            atexit.register(end)
    """)
    assert output == ["cleaned up", "True True"]
    assert peer.reason() == "left"


@pytest.mark.long
def test_finalisers_and_daemon_threads_see_no_errors(peer):
    output = peer.run("""
        class Owner:
            def __del__(self, write=os.write):
                self.coordinator.stop()
                write(1, b"stopped")

        sys.modules["owner"] = type(sys)("owner")
        sys.modules["owner"].owner = Owner()
        sys.modules["owner"].owner.coordinator = member("a")
        del Owner

        class Delay:  # released after the library's handler, which gives the thread time to fail
            def __del__(self):
                time.sleep(0.2)

        atexit.register(id, Delay())

        def poll(coordinator):
            while True:
                coordinator.get_groups().get()
                time.sleep(0.001)

        threading.Thread(target=poll, args=[member("b")], daemon=True).start()
    """)
    assert output == ["stopped"]
    assert peer.reason("b") == "left"


def worker_program(context, job="plain_job", has_server=False):
    return f"""
        def work():
            coordinator = member()
            start({job}, coordinator)
            if {has_server}:
                start_server(coordinator)

        if __name__ == "__main__":
            import gossipgroups.jobs, {context.partition(".")[0]}
            child = {context}.Process(target=work)
            child.start()
            child.join()
            sys.exit(child.exitcode)
    """


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
@pytest.mark.long
def test_multiprocessing_worker_drains_and_leaves(peer, method):
    program = worker_program(f"multiprocessing.get_context({method!r})", "thread_pool_job", has_server=True)
    assert peer.run(program) == ["served as a", "cleaned up"]
    assert peer.reason() == "left"


@needs_fork
@pytest.mark.long
def test_worker_drains_before_it_joins_the_children_of_its_job(peer):
    assert peer.run(worker_program("multiprocessing.get_context('fork')", "process_pool_job")) == [
        "cleaned up"
    ]
    assert peer.reason() == "left"


@needs_fork
@pytest.mark.long
def test_forked_child_stops_only_its_own_coordinator(peer):
    output = peer.run("""
        coordinator = member("parent")
        call = start(plain_job, coordinator)
        if os.fork() == 0:
            member("child")
            sys.exit()
        os.wait()
        say(call.done(), coordinator.update_capabilities("g", 1).get())
    """)
    assert output == ["False True", "cleaned up"]
    assert (peer.reason("child"), peer.reason("parent")) == ("left", "left")


ASYNC_JOB = """
        import asyncio, gossipgroups, trio

        async def job(sleep):
            try:
                running.release()
                await sleep(3600)
            finally:
                say("cleaned up")

        async def in_asyncio():
            async with gossipgroups.get_coordinator(os.environ["URL"], "a") as coordinator:
                await coordinator.join_group("g", create=True)
                await gossipgroups.run_in_one(coordinator, "g", lambda: job(asyncio.sleep))

        async def in_trio(isolation):
            seed = os.environ["URL"].split("/")[2]
            config = gossipgroups.Config.local().but(leave_timeout=60)
            options = dict(seeds=seed, cluster="exit", config=config, isolation=isolation)
            async with gossipgroups.open_coordinator("a", **options) as coordinator:
                await coordinator.join_group("g", create=True)
                await gossipgroups.run_in_one(coordinator, "g", lambda: job(trio.sleep))
"""


@pytest.mark.parametrize(
    "run", ["asyncio.run(in_asyncio())", "trio.run(in_trio, 'thread')", "trio.run(in_trio, 'task')"]
)
@pytest.mark.long
def test_event_loop_in_a_daemon_thread_is_drained(peer, run):
    output = peer.run(f"""{ASYNC_JOB}
        import atexit
        thread = threading.Thread(target=lambda: {run}, daemon=True)
        thread.start()
        atexit.register(thread.join)  # so that it ends between the drain and the leave
        running.acquire()
    """)
    assert output == ["cleaned up"]
    assert peer.reason() == "left"


@pytest.mark.parametrize("end", ["pass", "loop.close()"])
@pytest.mark.long
def test_exit_does_not_wait_for_a_job_whose_loop_has_stopped(peer, end):
    process = peer.start(f"""{ASYNC_JOB}
        os.environ["URL"] += "&drain_timeout=1h"
        loop = asyncio.new_event_loop()
        task = loop.create_task(in_asyncio())
        loop.run_until_complete(asyncio.to_thread(running.acquire))
        {end}
    """)
    assert "is stopping before 1 job(s) have ended" in process.communicate(timeout=LIMIT)[1]
    assert (peer.reason(), status_of(peer)) == ("left", "LEFT")


@pytest.mark.long
@needs_fork
@pytest.mark.parametrize(("in_worker", "in_executor"), [(False, False), (True, False), (True, True)])
def test_first_coordinator_may_start_after_the_main_thread_has_ended(peer, in_worker, in_executor):
    program = f"""
        from concurrent.futures import ThreadPoolExecutor
        from multiprocessing import get_context

        def start_late():
            while not threading._SHUTTING_DOWN:  # Python joins executors before it ends the main thread
                time.sleep(0.01)
            start(plain_job)
            {in_worker} or atexit.register(say, "at exit")

        def main():
            from gossipgroups import get_coordinator, start_in_one
            if {in_executor}:
                ThreadPoolExecutor(1).submit(start_late)
            else:
                threading.Thread(target=start_late).start()

        get_context("fork").Process(target=main).start() if {in_worker} else main()
    """
    assert peer.run(program) == ["cleaned up"] + ["at exit"] * (not in_worker)
    assert peer.reason() == "left"


@pytest.mark.long
@needs_fork
def test_fork_hook_of_the_program_may_start_a_coordinator(peer):
    """The library's own hooks must run first, which is why it registers them on import."""
    program = """
        from gossipgroups import get_coordinator
        started = []
        os.register_at_fork(after_in_child=lambda: started.append(member("child")))
        member()
        if os.fork() == 0:
            say(started[0].create_group("other").get())
        else:
            os.wait()
    """
    assert peer.run(program) == ["True"]
    assert peer.reason("child") == "left"


@pytest.mark.long
def test_missing_private_name_degrades_with_a_warning(peer):
    program = """
        shut_down = vars(threading).pop("_shutdown")
        coordinator = member()
        threading._shutdown = shut_down
        start(plain_job, coordinator)
    """
    assert peer.run(program, warning="cannot hook into the exit of this Python") == ["cleaned up"]
    assert peer.reason() == "left"
