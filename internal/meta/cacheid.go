package meta

// SetCacheID records in which page cache p is about to be written (vfs.FS.CacheID). It is durable with the dirty mark
// that follows.
func (s *Store) SetCacheID(p PartitionID, id string) error {
	return s.set(p.key(kindCacheID, ""), []byte(id), false)
}

// CacheID returns what SetCacheID has recorded, "" if nothing.
func (s *Store) CacheID(p PartitionID) (id string, err error) {
	_, err = s.get(p.key(kindCacheID, ""), func(v []byte) error {
		id = string(v)
		return nil
	})
	return id, err
}
