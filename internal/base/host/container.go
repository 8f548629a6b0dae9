package host

import "os"

// IsContainerCommand reports whether this process is a container's main process: either PID 1, or a child of PID 1 in
// Docker or Podman, as with docker run --init. A process that a developer starts in a container's shell does not count.
func IsContainerCommand() bool {
	exists := func(name string) bool {
		_, err := os.Stat(name)
		return err == nil
	}
	inContainer := exists("/.dockerenv") || exists("/run/.containerenv")
	return os.Getpid() == 1 || (os.Getppid() == 1 && inContainer)
}
