package vfs

import (
	"os"

	"golang.org/x/sys/windows"
)

func linkCount(name string) (uint64, error) {
	f, err := openFile(name, os.O_RDONLY)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	var info windows.ByHandleFileInformation
	if err := windows.GetFileInformationByHandle(windows.Handle(f.Fd()), &info); err != nil {
		return 0, pathError("stat", name, err)
	}
	return uint64(info.NumberOfLinks), nil
}
