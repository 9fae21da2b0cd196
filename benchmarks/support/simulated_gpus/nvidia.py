"""NVIDIA cards. PyTorch's dispatcher takes their tensors for CUDA tensors, so CUDA's autocast rules apply.

Products are rounded as tensor cores round them: to half precision, or to TF32 where PyTorch's settings allow
it. Tensors cannot be mixed with those of the CPU, and every copy is seen with its `non_blocking` flag.
A card is full when the tensors that are still alive exceed its memory.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from importlib import import_module
from types import SimpleNamespace
from typing import Any
from unittest import SkipTest
from unittest.mock import patch

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils.flop_counter import flop_registry

from .backward import backward
from .cards import Card
from .nested import tree_leaves, tree_map_only
from .usage import Usage, size_of

GPU, CPU = torch.device("cuda", 0), torch.device("cpu")
PRODUCTS = {"convolution", "convolution_backward", "mm", "bmm", "addmm", "baddbmm"}
ALLOCATIONS = {"empty", "empty_like", "empty_strided", "new_empty", "new_empty_strided", "_unsafe_view"}
WAITS = {"_local_scalar_dense", "nonzero", "masked_select", "equal", "unique_dim", "_unique2"}
"""Operations whose result, or its shape, the host needs."""
WITHOUT_HALF = {"avg_pool3d", "avg_pool3d_backward"}
"""Operations that only a card has in half precision."""
CUDNN_SUBSTITUTES: dict[str, Callable[..., Any]] = {
    "cudnn_batch_norm": lambda *args: (*torch.native_batch_norm(*args), torch.empty(0)),
    "cudnn_grid_sampler": partial(torch.nn.functional.grid_sample, align_corners=True),
}
"""What computes the operations that only cuDNN has."""
COPIES = {"_to_copy", "copy_"}
INDEXING = {"index", "index_put", "index_put_", "_index_put_impl_"}
COMPOSITE = torch._C.DispatchKey.CompositeImplicitAutograd


class CudaTensor(Tensor):
    """A CUDA tensor for the dispatcher, whose values are `held` in main memory."""

    held: Tensor
    __torch_function__ = torch._C._disabled_torch_function_impl  # type: ignore[assignment]

    @staticmethod
    def __new__(cls, held: Tensor) -> Any:
        layout: Any = {"strides": held.stride(), "storage_offset": held.storage_offset()}
        made = Tensor._make_wrapper_subclass(cls, held.shape, dtype=held.dtype, device=GPU, **layout)
        made.held = held
        return made

    @classmethod
    def __torch_dispatch__(cls, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:  # type: ignore[override]
        raise RuntimeError(f"{func} ran on a card that is no longer simulated")

    def __reduce_ex__(self, protocol: Any) -> Any:
        return self.detach().cpu().__reduce_ex__(protocol)

    def tolist(self) -> Any:
        return self.cpu().tolist()

    def backward(self) -> None:  # type: ignore[override]
        backward(self)


class Kernels(TorchDispatchMode):
    """Runs the operations of a card on the CPU, and counts them."""

    def __init__(self, card: Card, usage: Usage, dry: bool) -> None:
        super().__init__()
        self.card, self.usage, self.dry = card, usage, dry

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name = func._schema.name.removeprefix("aten::")
        if name == "is_pinned":
            return False
        if name in ("_pin_memory", "pin_memory"):
            return args[0].clone()
        with self.usage.simulating():
            kwargs = dict(kwargs or {})
            leaves = tree_leaves((args, kwargs))
            places = [each.device if isinstance(each, Tensor) else each for each in leaves]
            if any(isinstance(place, torch.device) and place.type == "cuda" for place in places):
                return self._allocate(self._on_card(func, name, args, kwargs, leaves))
        return func(*args, **kwargs)

    def _allocate(self, result: Any) -> Any:
        """Count the memory of an operation's result, and fail if the card has no room for it."""
        for tensor in tree_leaves(result):
            if isinstance(tensor, CudaTensor):
                self.usage.hold(tensor.held.untyped_storage())
        if self.usage.held_bytes > min(self.usage.max_bytes, self.card.memory * 2**30):
            raise torch.OutOfMemoryError("CUDA out of memory.")
        return result

    def _on_card(self, func: Any, name: str, args: Any, kwargs: dict[str, Any], leaves: list[Any]) -> Any:
        """Decompose, copy or run an operation that involves the card."""
        if torch._C._dispatch_has_kernel_for_dispatch_key(func.name(), COMPOSITE):
            with self:
                return func._op_dk(COMPOSITE, *args, **kwargs)
        if name in COPIES:
            source = args[1] if name == "copy_" else args[0]
            target = args[0].device if name == "copy_" else kwargs.get("device") or source.device
            if source.device.type != target.type:
                return self._transfer(func, name, args, kwargs, down=source.is_cuda)
        on_host = any(isinstance(each, Tensor) and not each.is_cuda and each.ndim for each in leaves)
        if on_host and name not in INDEXING:
            raise RuntimeError(f"Expected all tensors to be on the same device, but {func} has cuda and cpu")
        if on_host or name in WAITS or _selects_by_mask(name, args):
            self.usage.wait()
        return self._run(func, name, args, kwargs)

    def _transfer(self, func: Any, name: str, args: Any, kwargs: dict[str, Any], down: bool) -> Tensor:
        """Copy a tensor between host and card."""
        if kwargs.pop("non_blocking", False) or any(args[2:]):
            assert not down, "a copy from the card is not waited for"
        else:
            self.usage.wait()
        values, options = _on_cpu((args, kwargs))
        result: Tensor = func(*values, **options)
        self.usage.copy(result, down)
        return args[0] if name == "copy_" else result if down else CudaTensor(result)

    def _run(self, func: Any, name: str, args: Any, kwargs: dict[str, Any]) -> Any:
        """Run an operation on the card."""
        given = {id(each.held): each for each in tree_leaves((args, kwargs)) if isinstance(each, CudaTensor)}
        values, options = _on_cpu((args, kwargs))
        inference = args[0].is_inference() if func.is_view else torch.is_inference_mode_enabled()
        with torch.inference_mode(inference), torch.no_grad():
            if name in PRODUCTS:
                result = self._multiply(func, name, values, options)
            elif name in WITHOUT_HALF:
                result = func(*tree_map_only(Tensor, Tensor.float, values), **options).to(values[0].dtype)
                self.usage.launch(name, _bytes_moved(name, values, result))
            else:
                result = CUDNN_SUBSTITUTES.get(name, func)(*values, **options)
                if not func.is_view and torch.Tag.inplace_view not in func.tags and name not in ALLOCATIONS:
                    self.usage.launch(name, _bytes_moved(name, values, result))
            # an operation in place returns its own argument
            result = tree_map_only(
                Tensor, lambda t: given[id(t)] if id(t) in given else CudaTensor(t), result
            )
        if torch.Tag.inplace_view in func.tags:  # the wrapper's shape must change too
            with (
                torch._C._DisableTorchDispatch(),
                torch._C._IncludeDispatchKeyGuard(torch._C.DispatchKey.Meta),
            ):
                func(args[0], *values[1:], **options)
        return result

    def _multiply(self, func: Any, name: str, args: Any, kwargs: dict[str, Any]) -> Any:
        """Compute a convolution or a matrix product with the rounding of the card."""
        dtype, kind = args[0].dtype, self._arithmetic(name, args)
        if self.dry and name == "convolution" and not _is_depthwise(name, args):
            shape = func(*tree_map_only(Tensor, lambda t: t.to("meta"), args)).shape
            result = torch.empty(shape, dtype=dtype, memory_format=torch.channels_last).zero_()
        else:
            operand = {"half": Tensor.float, "tf32": tf32}.get(kind, lambda t: t)
            result = func(*tree_map_only(Tensor, operand, args), **kwargs)
            result = tree_map_only(Tensor, lambda t: t.to(dtype), result)
        flops = flop_registry[func.overloadpacket](*args, **kwargs, out_val=result)
        self.usage.launch(name, _bytes_moved(name, args, result), flops, kind)
        if name == "convolution" and args[2] is not None:  # the bias is added by a second kernel
            self.usage.launch("add_", 2 * size_of(result))
        return result

    def _arithmetic(self, name: str, args: Any) -> str:
        """Return the precision in which the card multiplies; anything finer counts as "float32"."""
        if args[0].dtype in (torch.float16, torch.bfloat16):
            return "half"
        backends: Any = torch.backends
        settings = backends.cudnn.conv if name.startswith("conv") else backends.cuda.matmul
        allowed = self.card.ampere and settings.fp32_precision == "tf32" and not _is_depthwise(name, args)
        return "tf32" if allowed and args[0].dtype is torch.float32 else "float32"


def tf32(x: Tensor) -> Tensor:
    """Round a float32 factor to the 10 bits of mantissa that tensor cores read; a bias is no factor."""
    return ((x.contiguous().view(torch.int32) + 0x1000) & ~0x1FFF).view(torch.float32) if x.ndim > 1 else x


def _is_depthwise(name: str, args: Any) -> bool:
    """Return whether an operation is a convolution in groups, for which PyTorch has a kernel of its own."""
    return name == "convolution" and args[8] > 1


def _selects_by_mask(name: str, args: Any) -> bool:
    """Return whether an operation must count a mask's pixels; filling them with one value need not."""
    masked = name in INDEXING and any(index is not None and index.dtype is torch.bool for index in args[1])
    return masked and (name == "index" or args[2].numel() > 1)


def _on_cpu(arguments: Any) -> Any:
    """Replace tensors of the card by their values, and its device by the CPU."""
    return tree_map_only(torch.device, lambda _: CPU, tree_map_only(CudaTensor, lambda t: t.held, arguments))


def _bytes_moved(name: str, args: Any, result: Any) -> int:
    """Return the bytes that an operation reads and writes."""
    read, written = (sum(size_of(t) for t in tree_leaves(x) if isinstance(t, Tensor)) for x in (args, result))
    if name.endswith("_like") or name.startswith("new_"):
        return written
    return written + (min(read, written) if name in ("index", "copy_") else read)


@contextmanager
def installed(
    cards: Sequence[Card], usage: Usage, dry: bool
) -> Iterator[Callable[[], AbstractContextManager[object]]]:
    """Answer PyTorch's questions about cards; yield the context in which a thread can use the first."""
    if not torch.backends.cuda.is_built():  # other builds refuse even to index a tensor of such a device
        raise SkipTest("a CUDA build of PyTorch is missing; simulated NVIDIA cards need one, but no GPU")

    def card(device: torch.device | str | int | None = None) -> Card:
        number = torch.device(device).index if isinstance(device, str | torch.device) else device
        return cards[number or 0]

    def properties(device: Any = None) -> SimpleNamespace:
        name, capability, memory, _ = card(device)
        major, minor = capability or (0, 0)
        return SimpleNamespace(name=name, total_memory=int(memory * 2**30), major=major, minor=minor)

    answers: dict[str, Any] = {
        "_lazy_init": lambda: None,
        "is_available": lambda: True,
        "device_count": lambda: len(cards),
        "current_device": lambda: 0,
        "set_device": lambda device: None,
        "get_device_name": lambda device=None: card(device).name,
        "get_device_capability": lambda device=None: card(device).capability,
        "get_device_properties": properties,
        "get_arch_list": lambda: list(card().kernels),
        "is_bf16_supported": lambda including_emulation=True: card().ampere or including_emulation,
        "mem_get_info": lambda device=None: (properties(device).total_memory,) * 2,
        "memory_reserved": lambda device=None: 0,
        "memory_allocated": lambda device=None: 0,
        "empty_cache": lambda: None,
        "synchronize": lambda device=None: usage.wait(),
    }
    torch._C._ensureCUDADeviceGuardSet()
    plain_tensors = [Tensor, torch.nn.Parameter, CudaTensor]  # which are updated together, as real ones are
    with (
        patch.multiple(torch.cuda, **answers),
        patch("torch.backends.cudnn.version", lambda: 90000),
        patch.object(import_module("torch.optim.optimizer"), "_foreach_supported_types", plain_tensors),
        patch("torch.utils._foreach_utils._foreach_supported_types", plain_tensors),
    ):
        yield partial(_in_thread, card(), usage, dry)


@contextmanager
def _in_thread(card: Card, usage: Usage, dry: bool) -> Iterator[None]:
    lifted = torch._C._only_lift_cpu_tensors()
    torch._C._set_only_lift_cpu_tensors(True)  # so that `torch.tensor` makes a copy that the mode sees
    try:
        with Kernels(card, usage, dry):
            yield
    finally:
        torch._C._set_only_lift_cpu_tensors(lifted)
