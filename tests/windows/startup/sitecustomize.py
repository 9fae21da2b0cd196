"""Keep Python from calling two functions of Windows that Wine 8 lacks; it has other ways for both."""

import _winapi
import sys

sys.modules["_wmi"] = None  # for `platform`
del _winapi.CopyFile2  # for `shutil`
