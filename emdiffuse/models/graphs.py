"""Networks as graphs that other programs run. A graph names no folder of the machine that made it."""

import io
import logging
import warnings
from collections.abc import Iterator
from contextlib import contextmanager

import torch
from torch import Tensor, nn
from torch.export import Dim, ExportedProgram

ONNX_OPSET = 20
"""The version of ONNX's operators."""
EXPORTER_LOGGERS = ("torch.onnx", "torch.export", "onnxscript", "onnx_ir")


def torch_graph(network: nn.Module, example: Tensor) -> bytes:
    """Return a `torch.export` archive (.pt2) for images of the example's shape."""
    buffer = io.BytesIO()  # PyTorch's file writer kills the process on a full disk
    with _quiet_exporters(), torch.no_grad():
        program = torch.export.export(network, (example,))
        _remove_stack_traces(program)
        torch.export.save(program, buffer)
    return buffer.getvalue()


def onnx_graph(network: nn.Module, example: Tensor) -> bytes:
    """Return an ONNX model for images (N, C, H, W) like the example, of any number and size."""
    batch = torch.cat([example, example])  # the exporter would take a batch of one as a constant
    sizes = {0: Dim.DYNAMIC, 2: Dim.DYNAMIC, 3: Dim.DYNAMIC}
    with _quiet_exporters(), torch.no_grad():
        program = torch.onnx.export(
            network,
            (batch,),
            input_names=["input"],
            output_names=["output"],
            opset_version=ONNX_OPSET,
            dynamic_shapes=(sizes,),
            verbose=False,
        )
    assert program is not None
    for node in program.model.graph.all_nodes():
        node.metadata_props.clear()  # it holds a stack trace
    content: bytes = program.model_proto.SerializeToString()
    return content


def _remove_stack_traces(program: ExportedProgram) -> None:
    """Remove the stack traces from a graph and its subgraphs, as they name the folder of the installation."""
    for module in program.graph_module.modules():
        if isinstance(module, torch.fx.GraphModule):
            for node in module.graph.nodes:
                node.meta.pop("stack_trace", None)


@contextmanager
def _quiet_exporters() -> Iterator[None]:
    """Hide the exporters' warnings, which concern their own workings, and on which no user can act."""
    levels = {logger: logger.level for logger in map(logging.getLogger, EXPORTER_LOGGERS)}
    for logger in levels:
        logger.setLevel(logging.ERROR)
    try:
        with warnings.catch_warnings(action="ignore"):
            yield
    finally:
        for logger, level in levels.items():
            logger.setLevel(level)
