"""The fuzzystrmatch extension (PostgreSQL manual, F.17): edit distances, and codes for the sound of English words.

Metaphone and Double Metaphone are tables of rules. At each position of the word in upper case, the first pattern that
matches consumes its letters and adds its code. Letters that no pattern matches are silent.
"""

from __future__ import annotations

import re
from functools import cache

from frontend.builtin.registry import scalar
from frontend.errors import SqlError

LENGTH_MAX = 255


@scalar("fuzzystrmatch.levenshtein(text,text)", "fuzzystrmatch.levenshtein(text,text,int4,int4,int4)")
def levenshtein(source: str, target: str, insertion: int = 1, deletion: int = 1, substitution: int = 1) -> int:
    """Return the cost of the cheapest edit. Raise 22023 for more than `LENGTH_MAX` characters."""
    distance = len(target) * insertion + len(source) * deletion
    if source and target:
        if max(len(source), len(target)) > LENGTH_MAX:
            raise SqlError("22023", f"levenshtein argument exceeds maximum length of {LENGTH_MAX} characters")
        costs = [count * deletion for count in range(len(source) + 1)]
        for wanted in target:
            previous, costs = costs, [costs[0] + insertion]
            for given, diagonal, above in zip(source, previous, previous[1:], strict=False):
                costs.append(min(above + insertion, costs[-1] + deletion, diagonal + substitution * (given != wanted)))
        distance = costs[-1]
    if not -(2**31) <= distance < 2**31:
        raise SqlError("22003", "integer out of range")
    return distance


@scalar(
    "fuzzystrmatch.levenshtein_less_equal(text,text,int4)",
    "fuzzystrmatch.levenshtein_less_equal(text,text,int4,int4,int4,int4)",
)
def levenshtein_less_equal(source: str, target: str, *costs_and_limit: int) -> int:
    """Return the distance if it is within the limit, and otherwise a number above the limit."""
    *costs, limit = costs_and_limit
    distance = levenshtein(source, target, *costs)
    return min(distance, limit + 1) if limit >= 0 and source and target else distance


def _upper(text: str) -> str:
    """Return one character for each byte of the text, because PostgreSQL's codes know only ASCII letters."""
    return text.encode().upper().decode("latin-1")


def _from_first_letter(text: str) -> str:
    return re.sub("^[^A-Z]+", "", _upper(text))


_SOUNDEX = str.maketrans("ABCDEFGHIJKLMNOPQRSTUVWXYZ", "01230120022455012623010202")


@scalar("fuzzystrmatch.soundex(text)", "fuzzystrmatch.text_soundex(text)")
def soundex(text: str) -> str:
    word = _from_first_letter(text)
    codes, code = word.translate(_SOUNDEX), word[:1]
    for place in range(1, len(word)):
        if "A" <= word[place] <= "Z" and codes[place] not in ("0", codes[place - 1]):
            code += codes[place]
            if len(code) == 4:
                break
    return code and code.ljust(4, "0")


@scalar("fuzzystrmatch.difference(text,text)")
def difference(left: str, right: str) -> int:
    """Return the number of positions in which the Soundex codes agree."""
    return sum(map(str.__eq__, soundex(left).ljust(4), soundex(right).ljust(4), strict=False))


# A rule is pattern:code, or pattern:code/alternative. The code "=" is the last letter matched. In a pattern, _ is a
# space and @ is a vowel or Y. A rule that begins with names in angle brackets applies only to words with those traits.
_METAPHONE = """
    ^AE:E ^[AEIOU]:= ^[GKP]N:N ^W[HR]:= ^W[AEIOU]:W ^X:S (?<=(?P<doubled>[^C]))(?P=doubled):
    (?<=M)B: C(?=IA):X (?<=S)C(?=[EIY]): C(?=[EIY]):S CH(?=R)|(?<=S)CH:K CH:X C:K DG(?=[EIY]):J D:T
    (?:(?<=[BDH]..)|(?<=H...))G(?=H): GH:F G(?=N(?![A-Z])|NED): G(?=[EIY]):J G:K (?<![CGPST])H(?=[AEIOU]):H (?<!C)K:K
    P(?=H):F Q:K [ST](?=I[AO])|SH|SCH(?=W):X TH:0 V:F [WY](?=[AEIOU]):= X:KS Z:S [BFJLMNPRST]:=
"""
_DOUBLE_METAPHONE = """
    ^(?:[GKP](?=N)|W(?=R)|P(?=S)): ^X:S ^@:A BB?:P \xc7:S \xd1:N
    (?<=[^AEIOUY]A)CH(?![IE])|(?<=[BM]A)CH(?=ER)|CH(?=IA):K ^CA(?=ESAR):S (?<=.)CH(?=AE):K/X
    ^CH(?=ARAC|ARIS|OR(?!E)|YM|EM)|(?<=OR)CH(?=ES|ID)|(?<=AR)CH(?=IT)|CH(?=[TS]):K
    (?:^|(?<=[AOUE]))CH(?=[LRNMBHFVW_]|$):K
    <germanic>CH:K ^CH:X <mc>CH:K CH:X/K (?<!WI)CZ:S/X CCIA:X (?<=^A)CC(?:[IE]|H(?!U))|(?<=U)CCE(?=[ES]):KS
    (?<!^M)CC(?:[IE]|H(?!U)):X (?<!^M)CC|C[KGQ]:K CI(?=[OEA]):S/X C[IEY]:S C(?:_[CQG]|C(?![EI]))?:K
    DG[IEY]:J DG:TK D[TD]?:T FF?:F
    (?<=[^AEIOUY])GH:K ^GH(?=I):J ^GH:K (?:(?<=[BHD].)|(?<=[BHD]..)|(?<=[BH]...))GH: (?<=[CGLRT].U)GH:F (?<=I)GH: GH:K
    <other>(?<=^@)GN:KN/N <other>GN(?!EY):N/KN GN:KN <other>GL(?=I):KL/L ^G(?:Y|E(?=[SPBLYIR])|I(?=[BLNE])):K/J
    <safe>(?<![EI])G(?:E(?=R)|(?<![RO]G)Y):K/J <germanic>G[EIY]:K GE(?=T):K GI(?=ER(?:_|$)):J G[EIY]:J/K
    <germanic>GG:K (?<=[AO])GG(?=I):J/K GG?:K (?:^|(?<=@))H@:H
    <san>J:H ^J(?=OSE(?:_|$)):H J(?=OSE):J/H ^JJ?:J/A <other>(?<=@)J(?=[AO]):J/H J$:J/ (?<![SKL])J(?![LTKSNMBZ])J?:J JJ:
    KK?:K (?<=I)LL(?=[OA]$)|(?<=A)LL(?=E$):L/ <spanish>(?<=A)LL(?=E):L/ LL?:L (?<=U)MB(?=$|ER)|MM?:M NN?:N PH:F P[PB]?:P
    QQ?:K <other>(?<=IE)(?<!M[EA]IE)R$:/R RR?:R
    (?<=[IY])S(?=L): ^S(?=UGAR):X/S SH(?=EIM|OEK|OLM|OLZ):S SH:X <other>SI[OA]:S/X SI[OA]:S ^S(?=[MNLW])|SZ:S/X
    SCH(?=E[RN]):X/SK SCH(?=OO|UY|ED|EM):SK ^SCH(?!@|W):X/S SCH:X SC[IEY]:S SC.?:SK (?<=[AO]I)S$:/S SS?:S
    TIO(?=N)|TIA|TCH:X TH(?=[OA]M):T <germanic>(?:TH|TT(?=H)):T TH|TT(?=H):0/T T[TD]?:T VV?:F
    WR:R ^WI[CT]Z:ATS/FFX ^W(?=@):A/F ^W(?=H):A (?<=@)W$|(?<=[EO])W(?=SK[IY]):/F <sch>W:/F WI[CT]Z:TS/FX
    (?<=[AO]U)X$: X[CX]?:KS ZH:J ZZ(?=[OIA]):S/TS <slavic>(?<=[^T])ZZ?:S/TS ZZ?:S
"""
_TRAITS = {
    "slavic": ".*(?:[WK]|CZ)", "other": "(?!.*(?:[WK]|CZ))", "germanic": "V[AO]N |SCH", "sch": "SCH", "mc": "MC",
    "san": "SAN ", "safe": "(?![DRM]ANGER)", "spanish": r".*[AO]S?\Z",
}  # fmt: skip


@cache
def _compiled(rules: str, traits: tuple[str, ...]) -> tuple[re.Pattern[str], dict[str | None, list[str]]]:
    """Return a pattern with a named group for each rule that applies, and the codes of each group."""
    groups = []
    codes: dict[str | None, list[str]] = {}
    for number, (trait, pattern, code) in enumerate(re.findall(r"(?:<(\w+)>)?(\S+):(\S*)", rules)):
        if not trait or trait in traits:
            pattern = pattern.replace("_", " ").replace("@", "[AEIOUY]").replace("$", r"\Z")
            groups.append(f"(?P<rule{number}>{pattern})")
            codes[f"rule{number}"] = code.split("/")
    return re.compile("|".join(groups), re.DOTALL), codes


def _encoded(word: str, rules: str, length: int, *, traits: tuple[str, ...] = (), choice: int = 0) -> str:
    """Return at most `length` characters of a word's code. `choice` is 0 for the primary code and -1 for the other."""
    pattern, codes = _compiled(rules, traits)
    code = ""
    for match in pattern.finditer(word):
        code += codes[match.lastgroup][choice].replace("=", match[0][-1])
        if len(code) >= length:
            break
    return code[:length]


@scalar("fuzzystrmatch.metaphone(text,int4)")
def metaphone(text: str, length: int) -> str:
    for what, size in (("argument", len(text.encode())), ("output", length if text else 0)):
        if size > LENGTH_MAX:
            raise SqlError("22023", f"{what} exceeds the maximum length of {LENGTH_MAX} bytes")
    if text and length <= 0:
        raise SqlError("2200F", "output cannot be empty string")
    return _encoded(_from_first_letter(text), _METAPHONE, length)


@scalar("fuzzystrmatch.dmetaphone(text)")
def dmetaphone(text: str, choice: int = 0) -> str:
    word = _upper(text)
    traits = tuple([name for name, pattern in _TRAITS.items() if re.match(pattern, word, re.DOTALL)])
    return _encoded(word, _DOUBLE_METAPHONE, 4, traits=traits, choice=choice)


scalar("fuzzystrmatch.dmetaphone_alt(text)")(lambda text: dmetaphone(text, -1))
