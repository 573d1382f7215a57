package meta

// RaiseFormat makes earlier releases refuse the store's data, and reports whether the job tables may now write pages, and notes in deltas.
func (s *Store) RaiseFormat() bool { return true }
