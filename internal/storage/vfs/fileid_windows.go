package vfs

import "golang.org/x/sys/windows"

// generation is the whole of Info.ID here: the file's index on its volume, or 0 if unknown. On NTFS the index includes
// a number that rises when a file's place is reused.
func generation(name string) uint64 {
	info, err := fileInformation(name)
	if err != nil {
		return 0
	}
	return uint64(info.FileIndexHigh)<<32 | uint64(info.FileIndexLow)
}

// fileInformation opens the file without access to its bytes, which conflicts with no other opener.
func fileInformation(name string) (info windows.ByHandleFileInformation, err error) {
	path, err := windows.UTF16PtrFromString(name)
	if err != nil {
		return info, pathError("stat", name, err)
	}
	h, err := windows.CreateFile(path, 0, shareAll, nil, windows.OPEN_EXISTING, windows.FILE_ATTRIBUTE_NORMAL, 0)
	if err != nil {
		return info, pathError("stat", name, err)
	}
	defer windows.CloseHandle(h)
	if err := windows.GetFileInformationByHandle(h, &info); err != nil {
		return info, pathError("stat", name, err)
	}
	return info, nil
}
