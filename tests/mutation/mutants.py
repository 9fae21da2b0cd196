"""Small, wrong changes to the functions of a source file, which can be applied to a running process."""

import ast
import copy
import gc
import types
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

OPERATORS = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
    ast.In: ast.NotIn,
    ast.NotIn: ast.In,
    ast.Is: ast.IsNot,
    ast.IsNot: ast.Is,
    ast.Add: ast.Sub,
    ast.Sub: ast.Add,
    ast.Mult: ast.Div,
    ast.Div: ast.Mult,
    ast.FloorDiv: ast.Mult,
    ast.BitAnd: ast.BitOr,
    ast.BitOr: ast.BitAnd,
    ast.And: ast.Or,
    ast.Or: ast.And,
}
OPPOSITES = {"min": "max", "any": "all", "minimum": "maximum", "floor": "ceil", "argmin": "argmax"}
OPPOSITES |= {second: first for first, second in OPPOSITES.items()}


@dataclass(frozen=True)
class Mutant:
    """One changed node of a function.

    * position: the index of the node in `ast.walk` of the function.
    * lines: the lines of the statement that holds it.
    """

    path: Path
    function: ast.FunctionDef
    position: int
    original: ast.AST
    replacement: ast.AST
    lines: range

    def __str__(self):
        before, after = (ast.unparse(node) for node in (self.original, self.replacement))
        return f"{self.path}:{self.original.lineno}: {before[:100]}  ->  {after[:100]}"

    def apply(self, loaded):
        """Replace the code of the function among the `loaded_functions`; the file stays as it is."""
        module = ast.parse(self.path.read_text())
        function = next(each for each in functions_of(module) if each.lineno == self.function.lineno)
        node = list(ast.walk(function))[self.position]
        _Replacer(node, self.replacement).visit(function)
        filename = str(self.path.resolve())
        first_line = min(each.lineno for each in (function, *function.decorator_list))
        compiled = compile(ast.fix_missing_locations(module), filename, "exec")
        code = next(
            each
            for each in _code_objects(compiled)
            if (each.co_name, each.co_firstlineno) == (function.name, first_line)
        )
        targets = loaded.get(_location(code))
        if not targets:
            raise LookupError(f"{function.name} of {self.path} is not loaded")
        for target in targets:
            target.__code__ = code


def loaded_functions():
    """Return the functions of this process by the location of their code."""
    functions = defaultdict(list)
    for each in gc.get_objects():
        if type(each) is types.FunctionType:
            functions[_location(each.__code__)].append(each)
    return functions


def functions_of(parent):
    """Yield the functions and methods of a module or class. Nested functions count as part of them."""
    for node in parent.body:
        if isinstance(node, ast.FunctionDef):
            yield node
        elif isinstance(node, ast.ClassDef):
            yield from functions_of(node)


def mutants_of(path):
    """Yield all mutants of a source file."""
    for function in functions_of(ast.parse(path.read_text())):
        positions = {node: position for position, node in enumerate(ast.walk(function))}
        for statement in function.body:
            for node, lines in _executed_nodes(statement):
                for replacement in _replacements(node):
                    yield Mutant(path, function, positions[node], node, replacement, lines)


def _executed_nodes(node, lines=None):
    """Yield a node and its descendants, except annotations, each with the lines of its statement."""
    if isinstance(node, ast.stmt):
        last = node.body[0].lineno - 1 if hasattr(node, "body") else node.end_lineno
        lines = range(node.lineno, max(last, node.lineno) + 1)
    yield node, lines
    annotations = (getattr(node, "annotation", None), getattr(node, "returns", None))
    for child in ast.iter_child_nodes(node):
        if child not in annotations:
            yield from _executed_nodes(child, lines)


def _replacements(node):
    """Yield the wrong versions of a node."""

    def changed(**fields):
        other = copy.copy(node)
        vars(other).update(fields)
        return other

    match node:
        case ast.Compare(ops=[first, *others]):
            yield changed(ops=[OPERATORS[type(first)](), *others])
        case ast.BinOp(op=operator) | ast.BoolOp(op=operator) if type(operator) in OPERATORS:
            yield changed(op=OPERATORS[type(operator)]())
        case ast.UnaryOp(operand=operand):
            yield operand
        case ast.Constant(value=bool(value)):
            yield changed(value=not value)
        case ast.Constant(value=int(value)):
            yield changed(value=value + 1)
        case ast.Name(id=name, ctx=ast.Load()) if name in OPPOSITES:
            yield changed(id=OPPOSITES[name])
        case ast.Attribute(attr=name) if name in OPPOSITES:
            yield changed(attr=OPPOSITES[name])
        case ast.Expr(value=ast.Call()) | ast.AugAssign():
            yield ast.Pass()
        case ast.Continue():
            yield ast.Break()
        case ast.Break():
            yield ast.Continue()
        case ast.Call(keywords=keywords):
            for keyword in keywords:
                yield changed(keywords=[other for other in keywords if other is not keyword])


class _Replacer(ast.NodeTransformer):
    def __init__(self, original, replacement):
        self.original = original
        self.replacement = replacement

    def visit(self, node):
        return self.replacement if node is self.original else self.generic_visit(node)


def _code_objects(code):
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield constant
            yield from _code_objects(constant)


def _location(code):
    return code.co_filename, code.co_firstlineno, code.co_name
