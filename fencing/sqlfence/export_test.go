package sqlfence

// Patient returns a copy of f that waits for older holders instead of ending their
// sessions, however slow the machine is.
func (f *Fence) Patient() *Fence {
	const hour = 3600
	return &Fence{config: f.config, sql: statementsOf(f.config.Dialect, f.config.Table, hour), patience: hour}
}
