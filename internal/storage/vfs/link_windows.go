package vfs

func linkCount(name string) (uint64, error) {
	info, err := fileInformation(name)
	return uint64(info.NumberOfLinks), err
}
