"""SIGTERM during a coordinator's block, under a monkey patch."""

import pytest

from tests.green.conftest import PATCHES


@pytest.mark.parametrize("patch", PATCHES)
def test_job_cleans_up_before_the_signal_ends_the_process(run, patch):
    program = """
        import signal, subprocess

        def job(stop):
            os.kill(os.getpid(), signal.SIGTERM)
            stop.wait()
            sleep(0.1)
            print("cleaned up")

        if sys.argv[1:]:
            with gg.get_coordinator(URL, "a") as coordinator:
                coordinator.join_group("workers", create=True).get(30)
                gg.start_in_one(coordinator, "workers", job).get()
        else:
            print(subprocess.call([sys.executable, __file__, "worker"]))
    """
    assert run(patch, program).stdout == "cleaned up\n-15\n"


@pytest.mark.parametrize("start", ["threading.Thread(target=compute, daemon=True).start()", "spawn(compute)"])
@pytest.mark.parametrize("patch", PATCHES)
def test_main_thread_is_interrupted_whichever_green_thread_runs_the_handler(run, patch, start):
    program = f"""
        import signal, subprocess

        def compute():
            while True:
                block_hub(0.05)
                sleep(0.0001)

        if sys.argv[1:]:
            with gg.get_coordinator(URL, "a"):
                {start}
                try:
                    os.kill(os.getpid(), signal.SIGTERM)
                    sleep(60)
                finally:
                    print("cleaned up")
        else:
            print(subprocess.call([sys.executable, __file__, "worker"]))
    """
    assert run(patch, program).stdout == "cleaned up\n-15\n"


@pytest.mark.parametrize("is_earlier", [True, False])
def test_handler_that_gevent_installs_in_c_is_not_replaced(run, is_earlier):
    program = f"""
        import gevent, signal
        calls = []
        if {is_earlier}:
            gevent.signal_handler(signal.SIGTERM, calls.append, 1)
        with gg.get_coordinator(URL, "a"):
            if not {is_earlier}:
                gevent.signal_handler(signal.SIGTERM, calls.append, 1)
            os.kill(os.getpid(), signal.SIGTERM)
            until(lambda: len(calls) == 1)
        os.kill(os.getpid(), signal.SIGTERM)
        until(lambda: len(calls) == 2)
    """
    run("gevent", program)
