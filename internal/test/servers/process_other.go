//go:build !linux

package servers

import (
	"errors"
	"os/exec"
)

const supported = false

func (s *Server) command(program string, args ...string) *exec.Cmd {
	return exec.Command(program, args...)
}

func handOver(string) error { return errors.ErrUnsupported }

func releaseSegment(int) error { return errors.ErrUnsupported }

func alive(int) bool { return true }

func (p *process) kill() error { return errors.ErrUnsupported }

func (p *process) pause() error { return errors.ErrUnsupported }

func (p *process) resume() error { return errors.ErrUnsupported }
