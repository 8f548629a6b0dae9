package host

// ReduceWakeups (sysmon_linux.go) makes the monitor thread of the Go runtime wake up less often.
//
// This thread (sysmon in runtime/proc.go) takes processors away from threads that are blocked in a system call. While
// it finds work, it checks again every 20 µs, and continues for some milliseconds after that. In a server that is
// always waiting for its disk and its peers, it never rests, and uses a considerable share of the CPU time.
//
// The runtime has no setting for this. But the kernel may prolong each sleep of a thread by its timer slack
// (prctl(2)). Threads inherit the slack from the thread that starts them, and programs from the thread that executes
// them. The monitor starts before any code of the program runs. So ReduceWakeups increases the slack and executes the
// program again, in the same process; there it restores the slack of all threads except the monitor.
//
//	func main() {
//		if err := host.ReduceWakeups(); err != nil {
//			log.Print(err) // harmless
//		}
//	}
//
// Caveats: call ReduceWakeups before anything else, because the program starts over, and cannot read a pipe twice. If
// no processor is idle, a thread in a long system call keeps its processor for about 5 ms instead of 0.1 ms. With a
// single processor, this would block everything, so ReduceWakeups uses at least two, or does nothing if GOMAXPROCS is
// 1. With PONTOON_TIMER_SLACK=off in the environment, ReduceWakeups does nothing, which helps debuggers and sandboxes.
//
// See docs/decisions/optimizations.md for the rationale.
